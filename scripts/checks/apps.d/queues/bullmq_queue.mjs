// BullMQ: a producer (`produce`) or a worker (`work`).
import fs from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { Queue, Worker } from "bullmq";
import { host, port, queueDb } from "./harness.mjs";
import { file, jobs, note } from "./ledger.mjs";

const connection = process.env.QUEUE_URL ? { url: process.env.QUEUE_URL } : { host, port, db: queueDb };

async function work(job) {
  note("workers", process.pid);
  while (fs.existsSync(file("hold"))) await sleep(20);
  // A retry moves the job between keys with a script, and frees no memory.
  if (job.attemptsMade === 0) throw new Error("the first attempt fails");
  if (process.env.JOB_SECONDS) await sleep(1000 * process.env.JOB_SECONDS);
  note("done", job.data.number);
}

async function produce() {
  const queue = new Queue("jobs", { connection }).on("error", console.error);
  const payload = "x".repeat(Number(process.env.JOB_BYTES));
  for await (const number of jobs()) {
    try {
      await queue.add("job", { number, payload }, { attempts: 2, backoff: 50, removeOnComplete: true });
    } catch (error) {
      if (error.message.includes("maxmemory")) break;
      throw error;
    }
    note("accepted", number);
  }
  process.exit(0);
}

if (process.argv[2] === "work") {
  new Worker("jobs", work, { connection, concurrency: 4, lockDuration: 10000, stalledInterval: 5000 }).on("error", console.error);
} else {
  await produce();
}
