# A Sidekiq producer and a worker process with default settings. Usage: ruby benchmark_sidekiq.rb PORT
# Each input line is a number of jobs to run. One line of JSON reports jobs per second, and the p99 of adding one.

require "json"
require "sidekiq"

class Count
  include Sidekiq::Worker

  def perform
    Sidekiq.redis { |redis| redis.incr("done") }
  end
end

return if Sidekiq.server?

def now = Process.clock_gettime(Process::CLOCK_MONOTONIC)

ENV["REDIS_URL"] = "redis://127.0.0.1:#{ARGV.fetch(0)}"
worker = spawn("sidekiq", "-r", File.expand_path(__FILE__), "-t", "1", out: File::NULL)
at_exit { Process.kill("KILL", worker) }
$stdout.sync = true

$stdin.each_line do |line|
  jobs = Integer(line)
  Sidekiq.redis { |redis| redis.set("done", 0) }
  start = now
  latencies = Array.new(jobs) do
    sent = now
    Count.perform_async
    now - sent
  end
  until Sidekiq.redis { |redis| redis.get("done") }.to_i == jobs
    abort "the jobs did not finish" if now > start + 60
    sleep 0.005
  end
  puts JSON.generate(rate: jobs / (now - start), p99_ms: latencies.sort[jobs * 99 / 100] * 1000)
end
