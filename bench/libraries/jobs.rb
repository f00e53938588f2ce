# Sidekiq in its documented use, with a worker process at each server: see run.sh. The workers load this file too.

require "sidekiq"
require "sidekiq/api"

# Sidekiq 6.4 uses calls that redis-rb 4.8 has deprecated.
Redis.silence_deprecations = true if Redis.respond_to?(:silence_deprecations=)

# Records its number. The first fails once.
class RecordJob
  include Sidekiq::Worker
  sidekiq_retry_in { 1 }

  def perform(number)
    runs = Sidekiq.redis { |redis| redis.hincrby("runs", number, 1) }
    raise "once" if number.zero? && runs == 1
  end
end

# Fails, and goes to the set of dead jobs.
class FailingJob
  include Sidekiq::Worker
  sidekiq_options retry: 0

  def perform = raise("always")
end

def wait_until(what)
  deadline = Time.now + 90
  until yield
    raise "#{what}: not within 90 seconds" if Time.now > deadline
    sleep 0.1
  end
end

def check(servers)
  Sidekiq.configure_client { |config| config.redis = {url: "redis://#{servers.first}"} }
  command = ["sidekiq", "--require", File.expand_path(__FILE__), "--concurrency", "2"]
  workers = servers.map { |server| spawn({"REDIS_URL" => "redis://#{server}"}, *command, out: File::NULL) }
  10.times { |number| RecordJob.perform_async(number) }
  Sidekiq::Client.push_bulk("class" => RecordJob, "args" => (10...29).map { |number| [number] })
  RecordJob.perform_in(1, 29)
  FailingJob.perform_async
  expected = (0...30).to_h { |number| [number.to_s, number.zero? ? "2" : "1"] }
  wait_until("all jobs") { Sidekiq.redis { |redis| redis.hgetall("runs") } == expected }
  wait_until("the dead job") { Sidekiq::DeadSet.new.size == 1 }
  wait_until("the list of workers") { Sidekiq::ProcessSet.new.size == servers.size }
  wait_until("the statistics") { Sidekiq::Stats.new.then { |it| [it.processed, it.failed, it.enqueued] == [32, 2, 0] } }
ensure
  workers&.each { |pid| Process.kill("KILL", pid) && Process.wait(pid) }
end

if Sidekiq.server?
  Sidekiq.options[:poll_interval_average] = 1
else
  name = "Sidekiq #{Sidekiq::VERSION}: bulk, schedule, retry, dead set, statistics".ljust(72)
  begin
    check(ARGV)
    puts "#{name} works"
  rescue => error
    puts "#{name} FAILS: #{error.class}: #{error.message}"
    exit 1
  end
end
