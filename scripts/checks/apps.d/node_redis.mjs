// node-redis, plain and cluster: strings, hashes, MULTI, WATCH, blocking pops, messages.
import { createClient, createCluster, WatchError } from "redis";
import { changing, check, cluster, fail, host, port, queueDb } from "./harness.mjs";

const clients = [];
async function connect(client) {
  client.on("error", (error) => fail(`an error reached node-redis: ${error.stack}`));
  clients.push(client);
  return client.connect();
}
const to = (db) => connect(createClient({ url: `redis://${host}:${port}/${db}` }));

async function cache(client, number) {
  let rounds = 0;
  while (changing()) {
    rounds += 1;
    await Promise.all(Array.from({ length: 10 }, (_, item) => client.set(`page:${number}:${item}`, rounds, { EX: 60 })));
    const read = await Promise.all(Array.from({ length: 10 }, (_, item) => client.get(`page:${number}:${item}`)));
    check(read.every((value) => Number(value) === rounds), "what GET reads");
    check((await client.incr(`count:${number}`)) === rounds, "a counter");
    await client.hSet(`user:${number}`, { name: "Ada", round: rounds });
    check(Number((await client.hGetAll(`user:${number}`)).round) === rounds, "a hash");
  }
  return rounds;
}

async function transfer(client) {
  let moved = 0;
  while (changing()) {
    await client.watch("from");
    const left = Number(await client.get("from"));
    try {
      const replies = await client.multi().set("from", left - 1).incr("to").exec();
      moved += 1;
      check(replies[1] === moved, `transfer ${moved} gave ${replies}`);
    } catch (error) {
      // Then one begins anew, as with any Redis.
      if (!(error instanceof WatchError)) throw error;
    }
  }
  return moved;
}

async function queue(producer, consumer) {
  let pushed = 0;
  const popped = (async () => {
    for (let expected = 0; ; expected += 1) {
      const { element } = (await consumer.blPop(["list", "other"], 20)) ?? fail("a consumer waited for 20 s");
      if (element === "end") return expected;
      check(Number(element) === expected, `${element} was popped instead of ${expected}`);
    }
  })();
  while (changing()) await producer.rPush("list", String(pushed++));
  await producer.rPush("list", "end");
  check((await popped) === pushed, "an element was lost");
  return pushed;
}

async function listen(publisher, subscriber) {
  let [sent, heard] = [0, 0];
  await subscriber.subscribe("news", (message) => check(Number(message) === heard++, `message ${message} out of turn`));
  while (changing()) await publisher.publish("news", String(sent++));
  for (let tries = 0; heard < sent && tries < 100; tries += 1) await new Promise((resolve) => setTimeout(resolve, 20));
  check(heard === sent, `${heard} of ${sent} messages arrived`);
  return sent;
}

const simple = await to(0);
const smart = await connect(createCluster({ rootNodes: [{ url: `redis://${host}:${cluster}` }] }));
const [accounts, producer, consumer, publisher, subscriber] = await Promise.all([1, 2, 3, 4, 5].map(() => to(queueDb)));
const users = [0, 1, 2, 3].map((number) => cache(number % 2 ? simple : smart, number));
const done = await Promise.all([transfer(accounts), queue(producer, consumer), listen(publisher, subscriber), ...users]);
const [moved, pushed, sent, ...rounds] = done;
for (const client of clients) client.destroy();
console.log(`${rounds.reduce((a, b) => a + b)} rounds, ${moved} transfers, ${pushed} elements, ${sent} messages`);
