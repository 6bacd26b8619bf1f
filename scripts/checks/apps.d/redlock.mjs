// Redlock with ioredis: a counter that only the lock protects, and a lock that is extended.
import Redis from "ioredis";
import Redlock from "redlock";
import { changing, check, fail, host, port, queueDb } from "./harness.mjs";

const client = new Redis({ host, port, db: queueDb });
client.on("error", (error) => fail(`an error reached ioredis: ${error.stack}`));
const redlock = new Redlock([client], { retryCount: -1, retryDelay: 10, retryJitter: 10 });
redlock.on("clientError", (error) => fail(`an error reached Redlock: ${error.stack}`));

let locks = 0;
async function work() {
  while (changing()) {
    const lock = await redlock.lock("locks:counter", 5000);
    await client.set("counter", Number(await client.get("counter")) + 1);
    await lock.extend(5000);
    locks += 1;
    await lock.unlock();
  }
}

await Promise.all([work(), work(), work(), work()]);
check(Number(await client.get("counter")) === locks, "the lock let two in");
client.disconnect();
console.log(`${locks} locks, each held by one`);
