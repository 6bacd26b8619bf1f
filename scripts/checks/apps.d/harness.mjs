// What scripts/checks/apps tells an application: where to connect, and whether the cluster is still being changed.
import fs from "node:fs";
import path from "node:path";

const folder = process.env.APP_FOLDER;
export const host = "127.0.0.1";
export const port = Number(process.env.CLIENT_PORT);
export const cluster = Number(process.env.CLUSTER_PORT);
// The database of queues, locks and transactions. Caches and sessions are always in database 0.
export const queueDb = Number(process.env.QUEUE_DB);

// Whether to go on working. The first call says that the application is at work: then a node joins, and another drains.
export function changing() {
  fs.writeFileSync(path.join(folder, "working"), "");
  return !fs.existsSync(path.join(folder, "changed"));
}

export function check(holds, what) {
  if (!holds) fail(`wrong: ${what}`);
}

// Ends the application as failed. For the error events of clients, too: no error may reach an application.
export function fail(why) {
  console.error(why);
  process.exit(1);
}
