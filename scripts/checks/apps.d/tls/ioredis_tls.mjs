// ioredis with TLS, plain and Cluster. With the argument "yes" it presents a certificate.
import fs from "node:fs";
import Redis from "ioredis";
import { check, cluster, fail, host, port } from "./harness.mjs";

const tls = { ca: fs.readFileSync("ca.crt") };
if (process.argv[2] === "yes") Object.assign(tls, { cert: fs.readFileSync("node.crt"), key: fs.readFileSync("node.key") });
for (const client of [new Redis(port, host, { tls }), new Redis.Cluster([{ host, port: cluster }], { redisOptions: { tls } })]) {
  client.on("error", (error) => fail(`an error reached ioredis: ${error.stack}`));
  for (let power = 0; power < 24; power++) {
    const value = "x".repeat(2 ** power);
    await client.set(`key:${power}`, value);
    check((await client.getdel(`key:${power}`)) === value, `a value of ${value.length} bytes`);
  }
  await client.quit();
}
