# Sidekiq: how many small jobs a second are queued in two queues and run. With the argument `work` it is the worker.
is_worker = ARGV[0] == "work"
# Sidekiq takes a process for a worker if this is loaded first.
require "sidekiq/cli" if is_worker
require "sidekiq"

WARM_UP = 1000
JOBS = 10_000
QUEUES = %w[default mail].freeze
REDIS = { url: "redis://127.0.0.1:#{ENV.fetch("CLIENT_PORT")}/#{ENV.fetch("QUEUE_DB")}" }.freeze
Sidekiq.configure_client { |config| config.redis = REDIS }
Sidekiq.configure_server { |config| config.redis = REDIS }
Redis.silence_deprecations = true
Sidekiq.logger.level = Logger::WARN

class Job
  include Sidekiq::Worker

  def perform(_number); end
end

def now = Process.clock_gettime(Process::CLOCK_MONOTONIC)

def jobs_per_second(jobs)
  began = now
  jobs.times { |number| Job.set(queue: QUEUES[number % QUEUES.size]).perform_async(number) }
  sleep(0.01) while Sidekiq.redis { |redis| QUEUES.any? { |queue| redis.llen("queue:#{queue}").positive? } }
  jobs / (now - began)
end

if is_worker
  # Sidekiq wants a file with the application, which is loaded already.
  File.write("empty.rb", "")
  Sidekiq::CLI.instance.parse(["--concurrency", "10", "--require", "./empty.rb", *QUEUES.flat_map { |queue| ["--queue", "#{queue},1"] }])
  Sidekiq::CLI.instance.run
else
  worker = spawn(RbConfig.ruby, __FILE__, "work")
  warm_at = now + Float(ENV.fetch("WARM_UP_S"))
  nil while jobs_per_second(WARM_UP) && now < warm_at
  rate = jobs_per_second(JOBS)
  Process.kill("KILL", worker)
  puts rate
end
