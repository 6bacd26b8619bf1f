// Express with sessions in connect-redis: users whose visits are counted, log out, and come back.
import { RedisStore } from "connect-redis";
import express from "express";
import session from "express-session";
import { createClient } from "redis";
import { changing, check, fail, host, port } from "./harness.mjs";

const client = createClient({ url: `redis://${host}:${port}/0` });
client.on("error", (error) => fail(`an error reached node-redis: ${error.stack}`));
await client.connect();

const app = express();
app.use(session({ store: new RedisStore({ client }), secret: "secret", resave: false, saveUninitialized: false }));
app.get("/visit", (request, response) => {
  request.session.visits = (request.session.visits ?? 0) + 1;
  response.json(request.session.visits);
});
app.get("/leave", (request, response) => request.session.destroy((error) => response.json(error ? fail(error) : null)));
app.use((error, request, response, next) => fail(`an error reached Express: ${error.stack}`));
const server = app.listen(0, host);
await new Promise((resolve) => server.once("listening", resolve));
const base = `http://${host}:${server.address().port}`;

let visits = 0;
async function browse() {
  while (changing()) {
    const first = await fetch(`${base}/visit`);
    check((await first.json()) === 1, "a new user has visits");
    const headers = { cookie: first.headers.getSetCookie()[0].split(";")[0] };
    for (let visit = 2; visit <= 20; visit += 1) {
      check((await (await fetch(`${base}/visit`, { headers })).json()) === visit, `visit ${visit} was counted otherwise`);
    }
    await fetch(`${base}/leave`, { headers });
    visits += 20;
  }
}

await Promise.all([browse(), browse(), browse()]);
console.log(`${visits} visits, each counted in its session`);
process.exit(0);
