// ioredis, plain and Cluster: pipelines, MULTI, scripts, blocking pops, messages, streams.
import Redis from "ioredis";
import { changing, check, cluster, fail, host, port, queueDb } from "./harness.mjs";

const connections = [];
function connect(client) {
  client.on("error", (error) => fail(`an error reached ioredis: ${error.stack}`));
  connections.push(client);
  return client;
}

async function cache(client, number) {
  // Only the cluster client needs a hash tag.
  const prefix = client.isCluster ? `{${number}}` : number;
  let rounds = 0;
  while (changing()) {
    rounds += 1;
    const names = Array.from({ length: 10 }, (_, item) => `${prefix}:${item}`);
    await client.mset(Object.fromEntries(names.map((name) => [name, rounds])));
    check((await client.mget(names)).every((value) => Number(value) === rounds), "what MGET reads");
    check((await client.incr(`count:${number}`)) === rounds, "a counter");
    const piped = await client.pipeline().get(names[0]).hset(`${prefix}h`, "a", rounds).hget(`${prefix}h`, "a").exec();
    check(piped.every(([error]) => !error) && Number(piped[2][1]) === rounds, `a pipeline: ${piped}`);
  }
  return rounds;
}

async function transfer(client) {
  client.defineCommand("move", { numberOfKeys: 2, lua: "redis.call('DECR', KEYS[1]) return redis.call('INCR', KEYS[2])" });
  let moved = 0;
  while (changing()) {
    check((await client.move("from", "to")) === moved + 1, "a script");
    const replies = await client.multi().move("from", "to").decr("from").incr("to").exec();
    check(replies.every(([error]) => !error), `a transaction: ${replies}`);
    moved += 3;
    check(Number(replies[2][1]) === moved, `a transaction: ${replies}`);
  }
  return moved;
}

async function queue(producer, consumer) {
  let pushed = 0;
  const popped = (async () => {
    for (let expected = 0; ; expected += 1) {
      const [, value] = (await consumer.blpop("list", "other", 20)) ?? fail("a consumer waited for 20 s");
      if (value === "end") return expected;
      check(Number(value) === expected, `${value} was popped instead of ${expected}`);
    }
  })();
  while (changing()) await producer.rpush("list", pushed++);
  await producer.rpush("list", "end");
  check((await popped) === pushed, "an element was lost");
  return pushed;
}

async function listen(publisher, subscriber) {
  let [sent, heard] = [0, 0];
  subscriber.on("message", (_, message) => check(Number(message) === heard++, `message ${message} out of turn`));
  await subscriber.subscribe("news");
  while (changing()) await publisher.publish("news", sent++);
  for (let tries = 0; heard < sent && tries < 100; tries += 1) await new Promise((resolve) => setTimeout(resolve, 20));
  check(heard === sent, `${heard} of ${sent} messages arrived`);
  return sent;
}

const one = () => connect(new Redis({ host, port, db: queueDb }));
const [simple, smart] = [connect(new Redis({ host, port })), connect(new Redis.Cluster([{ host, port: cluster }]))];
const users = [0, 1, 2, 3].map((number) => cache(number % 2 ? simple : smart, number));
const done = await Promise.all([transfer(one()), queue(one(), one()), listen(one(), one()), ...users]);
const [moved, pushed, sent, ...rounds] = done;
for (const client of connections) client.disconnect();
console.log(`${rounds.reduce((a, b) => a + b)} rounds, ${moved} transfers, ${pushed} elements, ${sent} messages`);
