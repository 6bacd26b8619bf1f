// A client of Node.js with Sentinel: a producer (`produce`) or a worker (`work`) of the same jobs as in redis_py_jobs.py.
import fs from "node:fs";
import { check } from "./harness.mjs";
import { jobs, note } from "./ledger.mjs";

const { CA_FILE, CLIENT, MASTER_NAME: name, PASSWORD: password, SENTINEL_HOST: host, SENTINEL_PASSWORD: sentinelPassword } = process.env;
const sentinels = process.env.SENTINEL_PORTS.split(",").map((port) => ({ host, port: Number(port) }));
// The key of the list of jobs, and the prefix of the other keys.
const queue = process.env.NAME;
const db = Number(process.env.QUEUE_DB);
const tls = CA_FILE && { ca: fs.readFileSync(CA_FILE) };
// Both libraries report each failed attempt to connect. A command that fails ends the program.
const log = (error) => console.log(String(error));

async function ioredis(failoverDetector) {
  const { Redis } = await import("ioredis");
  const secure = tls && { tls, sentinelTLS: tls, enableTLSForSentinelMode: true };
  const client = new Redis({ sentinels, name, db, password, sentinelPassword, failoverDetector, sentinelReconnectStrategy: () => 1000, ...secure }).on("error", log);
  return { client, push: (job) => client.lpush(queue, job), pop: async () => (await client.brpop(queue, 1))?.[1] };
}

async function nodeRedis() {
  const { createSentinel } = await import("redis");
  const client = createSentinel({
    name,
    sentinelRootNodes: sentinels,
    nodeClientOptions: { database: db, password, socket: tls && { tls: true, ...tls } },
    sentinelClientOptions: { password: sentinelPassword, socket: tls && { tls: true, ...tls } },
  });
  await client.on("error", log).connect();
  return { client, push: (job) => client.lPush(queue, job), pop: async () => (await client.brPop(queue, 1))?.element };
}

const connect = { ioredis: () => ioredis(false), "ioredis-detector": () => ioredis(true), "node-redis": nodeRedis }[CLIENT];

async function work() {
  const { client, pop } = await connect();
  for (;;) {
    const job = await pop();
    if (!job) continue;
    check((await client.get(`${queue}:${job}`)) === job, `the key of job ${job} is lost`);
    note("workers", process.pid);
    note("done", job);
  }
}

async function produce() {
  const { client, push } = await connect();
  for await (const number of jobs()) {
    await client.set(`${queue}:${number}`, String(number));
    await push(String(number));
    note("accepted", number);
  }
  process.exit(0);
}

await (process.argv[2] === "work" ? Promise.all(Array.from({ length: Number(process.env.POPS) }, work)) : produce());
