// BullMQ: how many small jobs a second are queued and run.
import { Queue, Worker } from "bullmq";
import { host, port, queueDb } from "./harness.mjs";

const connection = { host, port, db: queueDb };
const queue = new Queue("jobs", { connection });
const [WARM_UP, JOBS, BULK] = [1000, 10000, 100];

async function jobsPerSecond(jobs) {
  let left = jobs;
  const began = performance.now();
  const worker = new Worker("jobs", async () => {}, { connection, concurrency: 50 });
  const done = new Promise((resolve) => worker.on("completed", () => --left === 0 && resolve()));
  const bulk = Array.from({ length: BULK }, (_, number) => ({ name: "job", data: { number } }));
  for (let added = 0; added < jobs; added += BULK) await queue.addBulk(bulk);
  await done;
  const rate = (1000 * jobs) / (performance.now() - began);
  await worker.close();
  return rate;
}

do await jobsPerSecond(WARM_UP);
while (performance.now() < 1000 * Number(process.env.WARM_UP_S));
console.log(await jobsPerSecond(JOBS));
await queue.close();
