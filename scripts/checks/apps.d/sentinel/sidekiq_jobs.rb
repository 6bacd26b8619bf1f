# Sidekiq with Sentinel: a producer (`produce`) or a worker (`work`). It notes its jobs in the same files as ledger.py.
is_worker = ARGV[0] == "work"
# Sidekiq takes a process for a worker if this is loaded first.
require "sidekiq/cli" if is_worker
require "sidekiq"

LINE_BYTES = 9
REDIS = {
  url: "redis://#{ENV.fetch("MASTER_NAME")}/#{ENV.fetch("QUEUE_DB")}",
  sentinels: ENV.fetch("SENTINEL_PORTS").split(",").map { |port| { host: ENV.fetch("SENTINEL_HOST"), port: Integer(port) } },
  # A worker that gives up on a slow pop loses that job. By default it gives up after 5 s.
  network_timeout: 30,
  reconnect_attempts: 240, reconnect_delay: 0.05, reconnect_delay_max: 0.25
}.freeze
Sidekiq.configure_client { |config| config.redis = REDIS }
Sidekiq.configure_server { |config| config.redis = REDIS }
Redis.silence_deprecations = true
Sidekiq.logger.level = Logger::WARN

def file(name) = File.join(ENV.fetch("APP_FOLDER"), name)
def note(name, number) = File.write(file(name), format("%08d\n", number), mode: "a")
def backlog = (File.size(file("accepted")) - File.size(file("done"))) / LINE_BYTES

class Job
  include Sidekiq::Worker

  def perform(number)
    note("workers", Process.pid)
    note("done", number)
  end
end

if is_worker
  # Sidekiq wants a file with the application, which is loaded already.
  File.write(file("empty.rb"), "")
  Sidekiq::CLI.instance.parse(["--concurrency", ENV.fetch("POPS"), "--require", file("empty.rb")])
  Sidekiq::CLI.instance.run
else
  number = Integer(ENV.fetch("FIRST_JOB"))
  until File.exist?(file("changed"))
    next sleep(0.01) if backlog >= Integer(ENV.fetch("BACKLOG_MAX"))

    Job.perform_async(number)
    note("accepted", number)
    number += 1
    sleep(Float(ENV.fetch("PAUSE_SECONDS")))
  end
end
