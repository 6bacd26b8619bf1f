// A cluster client with its default settings: it recovers from a failover, and finds every acknowledged write.
import { setTimeout as sleep } from "node:timers/promises";
import Redis from "ioredis";
import { createCluster } from "redis";
import { changing, check, cluster, host } from "./harness.mjs";

// Enough keys for every node to own some.
const BATCH = 100;
const log = (error) => console.log(String(error));
const client = await {
  "ioredis-cluster": () => new Redis.Cluster([{ host, port: cluster }]).on("error", log),
  "node-redis-cluster": () => createCluster({ rootNodes: [{ url: `redis://${host}:${cluster}` }] }).on("error", log).connect(),
}[process.argv[2]]();
const acknowledged = [];
let errors = 0;

async function retry(call) {
  for (;;) {
    try {
      return await call();
    } catch (error) {
      errors += 1;
      log(error);
      await sleep(20);
    }
  }
}

async function writeBatch() {
  for (let count = 0; count < BATCH; count += 1) {
    const key = `key:${acknowledged.length}`;
    await retry(() => client.set(key, key));
    acknowledged.push(key);
  }
}

await writeBatch();
while (changing()) await writeBatch();
await writeBatch();
let lost = 0;
for (const key of acknowledged) if ((await retry(() => client.get(key))) !== key) lost += 1;
check(lost === 0, `${lost} of ${acknowledged.length} acknowledged writes are lost`);
console.log(`${acknowledged.length} writes, none lost, ${errors} errors`);
process.exit(0);
