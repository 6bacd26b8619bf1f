// BullMQ: jobs with priorities and delays, flows, a scheduler, events; each job runs once.
import { FlowProducer, Queue, QueueEvents, Worker } from "bullmq";
import { changing, check, fail, host, port, queueDb } from "./harness.mjs";

const connection = { host, port, db: queueDb };
const ran = new Map();
const ticks = [];

async function work(job) {
  ran.set(job.id, (ran.get(job.id) ?? 0) + 1);
  if (job.name === "tick") ticks.push(job.timestamp);
  if (job.name !== "sum") return job.data.number * 2;
  return Object.values(await job.getChildrenValues()).reduce((sum, value) => sum + value, 0);
}

const queue = new Queue("jobs", { connection });
const flows = new FlowProducer({ connection });
const events = new QueueEvents("jobs", { connection });
const workers = [1, 2].map(() => new Worker("jobs", work, { connection, concurrency: 4 }));
const all = [queue, flows, events, ...workers];
for (const part of all) part.on("error", (error) => fail(`an error reached BullMQ: ${error.stack}`));
for (const worker of workers) worker.on("failed", (job, error) => fail(`job ${job?.id} failed: ${error.stack}`));
await events.waitUntilReady();

let jobs = 0;
await queue.upsertJobScheduler("every", { every: 250 }, { name: "tick", data: { number: 0 } });
while (changing()) {
  const added = await queue.addBulk([
    { name: "double", data: { number: 1 } },
    { name: "double", data: { number: 2 }, opts: { priority: 3 } },
    { name: "double", data: { number: 3 }, opts: { delay: 50 } },
  ]);
  const results = await Promise.all(added.map((job) => job.waitUntilFinished(events, 20000)));
  check(results.join() === "2,4,6", `results ${results}`);
  const children = [1, 2, 3].map((number) => ({ name: "double", queueName: "jobs", data: { number } }));
  const { job } = await flows.add({ name: "sum", queueName: "jobs", data: {}, children });
  check((await job.waitUntilFinished(events, 20000)) === 12, "a flow");
  jobs += 7;
}
await queue.removeJobScheduler("every");
await Promise.all(workers.map((worker) => worker.close()));
const counts = await queue.getJobCounts("completed", "failed", "active", "wait");
check([...ran.values()].every((times) => times === 1), "a job ran twice");
check(ran.size === jobs + ticks.length, `${ran.size} jobs ran, not ${jobs} and ${ticks.length} of the scheduler`);
check(counts.completed === ran.size && counts.failed + counts.active + counts.wait === 0, JSON.stringify(counts));
await Promise.all(all.map((part) => part.close()));
console.log(`${jobs} jobs and ${ticks.length} of a scheduler, each ran once`);
