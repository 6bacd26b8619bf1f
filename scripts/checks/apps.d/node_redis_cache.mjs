// The client-side cache of node-redis: it has no stale value once a write is acknowledged.
import { createClient } from "redis";
import { changing, check, host, port, queueDb } from "./harness.mjs";

async function run(database) {
  // As in Redis, a write invalidates its key's name in all databases.
  const names = Array.from({ length: 200 }, (_, number) => `cached:${database}:${number}`);
  const socket = { host, port };
  const reader = await createClient({ socket, database, RESP: 3, clientSideCache: { ttl: 0, maxEntries: 0 } }).connect();
  const writer = await createClient({ socket, database }).connect();
  const expected = new Map(names.map((key) => [key, null]));
  const write = async (key) => expected.set(key, String(await writer.incr(key)));
  for (let roundsLeft = 100; roundsLeft > 0; roundsLeft -= changing() ? 0 : 1) {
    const keys = Array.from({ length: 5 }, () => names[Math.floor(Math.random() * names.length)]);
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

console.log(`${(await Promise.all([...new Set([0, queueDb])].map(run))).join("; ")}; none stale`);
