# Dalli caches objects over the memcached binary protocol, with a list of all nodes and with single nodes.

require "dalli"
require_relative "support"

servers = ENV.fetch("MEMCACHED_PORTS").split.map { |port| "127.0.0.1:#{port}" }
cache = Dalli::Client.new(servers.uniq)

same(cache.fetch("profile", 600) { { name: "Zoë" } }, { name: "Zoë" }, "a computed value")
same(cache.fetch("profile") { raise "not cached" }, { name: "Zoë" }, "a cached value")
same(cache.add("profile", 1), false, "adding an existing key")

pages = (1..30).to_h { |number| ["page:#{number}", "text" * 100 * number] }
cache.multi { pages.each { |key, text| cache.set(key, text) } }
same(cache.get_multi(*pages.keys, "missing"), pages, "pages")
cache.delete("page:1")
same(cache.get("page:1"), nil, "a deleted page")
cache.touch("page:2", 1)
eventually("a page expires") { cache.get("page:2").nil? }

cache.set("visitors", [])
threads = servers.map do |server|
  Thread.new(Dalli::Client.new(server)) do |client|
    10.times do
      number = client.incr("visits", 1, 0, 1)
      eventually("compare-and-swap succeeds") { client.cas("visitors") { |visitors| visitors + [number] } }
    end
  end
end
threads.each(&:join)
same(cache.get("visitors").sort, (1..30).to_a, "visitors")
