# Submits Sidekiq jobs through Sentinel. The worker loads this file for its settings and its class.

require "json"
require "openssl"
require "sidekiq"

SETTINGS = JSON.parse(ENV.fetch("SENTINEL"))
password = SETTINGS["password"]
sentinels = SETTINGS["ports"].map { |port| { host: "127.0.0.1", port: port, password: password } }
redis = { url: "redis://mymaster", sentinels: sentinels, role: :master, password: password }
redis.update(url: "rediss://mymaster", ssl_params: { ca_file: SETTINGS["ssl_ca_certs"] }) if SETTINGS["ssl"]
Sidekiq.configure_server { |config| config.redis = redis }
Sidekiq.configure_client { |config| config.redis = redis }

class Record
  include Sidekiq::Worker

  def perform(number)
    Sidekiq.redis { |redis| redis.sadd?(SETTINGS["key"], number) }
  end
end

return if Sidekiq.server?

$stdout.sync = true
number = 0
loop do
  begin
    Record.perform_async(number)
    puts number
    number += 1
  rescue Redis::BaseError, OpenSSL::SSL::SSLError, SystemCallError => error
    puts error.inspect
  end
  sleep 0.02
end
