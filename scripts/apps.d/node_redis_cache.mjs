// The client-side cache of node-redis: it has no stale value once a write is acknowledged.
import { createClient } from "redis";
import { changing, check, host, sharded, unsharded } from "./harness.mjs";

const KEYS = Array.from({ length: 200 }, (_, number) => `cached:${number}`);

async function run(port) {
  const socket = { host, port };
  const reader = await createClient({ socket, RESP: 3, clientSideCache: { ttl: 0, maxEntries: 0 } }).connect();
  const writer = await createClient({ socket }).connect();
  const expected = new Map(KEYS.map((key) => [key, null]));
  const write = async (key) => expected.set(key, String(await writer.incr(key)));
  for (let roundsLeft = 100; roundsLeft > 0; roundsLeft -= changing() ? 0 : 1) {
    const keys = Array.from({ length: 5 }, () => KEYS[Math.floor(Math.random() * KEYS.length)]);
    // The reads in between race with the second writes.
    await Promise.all(keys.map(write));
    await Promise.all(keys.flatMap((key) => [reader.get(key), write(key)]));
    // Invalidations and the writer's reply travel on different connections. This reply comes behind the invalidations.
    await reader.ping();
    for (const [key, value] of expected) {
      const read = await reader.get(key);
      check(read === value, `${key} is ${read}, not ${value}`);
    }
  }
  const { hitCount, missCount } = reader.clientSideCache.stats();
  check(missCount < hitCount / 4, `${missCount} misses, ${hitCount} hits`);
  await Promise.all([reader.close(), writer.close()]);
  return `${hitCount} hits, ${missCount} misses`;
}

console.log(`${(await Promise.all([...new Set([sharded, unsharded])].map(run))).join("; ")}; none stale`);
