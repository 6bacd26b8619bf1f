// What the queues in JavaScript share. They note their jobs in the same files as ledger.py.
import fs from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { changing } from "./harness.mjs";

const LINE_BYTES = 9;
const pauseSeconds = Number(process.env.PAUSE_SECONDS ?? 0);
export const file = (name) => `${process.env.APP_FOLDER}/${name}`;
export const note = (name, number) => fs.appendFileSync(file(name), `${String(number).padStart(8, "0")}\n`);
const count = (name) => fs.statSync(file(name)).size / LINE_BYTES;

// Yields the number of each job, for as long as the runner wants jobs.
export async function* jobs() {
  for (let number = Number(process.env.FIRST_JOB); changing(); number += 1) {
    while (changing() && count("accepted") - count("done") >= Number(process.env.BACKLOG_MAX)) await sleep(10);
    yield number;
    if (pauseSeconds) await sleep(1000 * pauseSeconds);
  }
}
