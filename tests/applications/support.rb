# Assertions for the Ruby applications.

require "timeout"

def same(got, expected, what)
  raise "#{what}: #{got.inspect[0, 400]}, expected #{expected.inspect[0, 400]}" unless got == expected
end

def eventually(what)
  Timeout.timeout(60, RuntimeError, "not within 60 s: #{what}") { sleep 0.05 until yield }
end
