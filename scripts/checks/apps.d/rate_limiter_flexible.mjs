// rate-limiter-flexible with ioredis: of many requests at once exactly as many pass as the limit says.
import Redis from "ioredis";
import { RateLimiterRedis, RateLimiterRes } from "rate-limiter-flexible";
import { changing, check, fail, host, port, queueDb } from "./harness.mjs";

const storeClient = new Redis({ host, port, db: queueDb });
storeClient.on("error", (error) => fail(`an error reached ioredis: ${error.stack}`));
const POINTS = 7;
const limiter = new RateLimiterRedis({ storeClient, keyPrefix: "login", points: POINTS, duration: 60 });

async function passes(user) {
  try {
    await limiter.consume(user);
    return true;
  } catch (refused) {
    if (!(refused instanceof RateLimiterRes)) fail(`an error reached the limiter: ${refused.stack}`);
    check(refused.msBeforeNext > 0 && refused.msBeforeNext <= 60000, `a limit of ${refused.msBeforeNext} ms`);
    return false;
  }
}

let users = 0;
while (changing()) {
  const passed = await Promise.all(Array.from({ length: 20 }, () => passes(`user:${users}`)));
  check(passed.filter(Boolean).length === POINTS, `${passed.filter(Boolean).length} of 20 requests passed`);
  await limiter.reward(`user:${users}`, 14);
  check(await passes(`user:${users}`), "after a reward");
  users += 1;
}
storeClient.disconnect();
console.log(`${users} users, each with ${POINTS} of 20 requests`);
