# Two Sidekiq processes run immediate, scheduled and failing jobs from two queues. They load this file for its classes.

require "sidekiq"
require "sidekiq/api"
require_relative "support"

class Invoice
  include Sidekiq::Worker

  def perform(number)
    Sidekiq.redis { |redis| redis.rpush("invoices", number) }
  end
end

class Broken
  include Sidekiq::Worker
  sidekiq_options retry: 0

  def perform
    raise "this job always fails"
  end
end

return if Sidekiq.server?

def invoices
  Sidekiq.redis { |redis| redis.lrange("invoices", 0, -1) }.map(&:to_i).sort
end

ENV["REDIS_URL"], *worker_urls = ENV.fetch("REDIS_PORTS").split.map { |port| "redis://127.0.0.1:#{port}" }
workers = worker_urls.map do |url|
  spawn({ "REDIS_URL" => url }, "sidekiq", "-r", File.expand_path(__FILE__), "-q", "urgent", "-q", "default")
end
eventually("both processes register") { Sidekiq::ProcessSet.new(false).count == 2 }

40.times { |number| Invoice.set(queue: number.even? ? "urgent" : "default").perform_async(number) }
Invoice.perform_in(1, 40)
Broken.perform_async
eventually("all jobs run") { invoices.size >= 41 && Sidekiq::DeadSet.new.size == 1 }

Process.kill("TERM", *workers)
same(Process.waitall.map { |_, status| status.exitstatus }, [0, 0], "exit codes")
same(invoices, (0..40).to_a, "invoices")
stats = Sidekiq::Stats.new
same([stats.processed, stats.failed, stats.enqueued, stats.scheduled_size], [42, 1, 0, 0], "statistics")
