// A BullMQ producer or worker for queue_failover.py, which describes the arguments and events.

import console from "node:console";
import { openSync, writeSync } from "node:fs";
import { createRequire } from "node:module";
import process from "node:process";
import { createInterface } from "node:readline";
import { setTimeout } from "node:timers/promises";

const { Queue, Worker } = createRequire(import.meta.url)("bullmq");
const [role, events, , ...sentinels] = process.argv.slice(2);
const address = (port) => ({ host: "127.0.0.1", port: Number(port) });
const connection = { name: "queues", sentinels: sentinels.map(address) };
const file = openSync(events, "a");
const record = (event, id) => void writeSync(file, `${event} ${id}\n`);
const report = (error) => console.error(error.message);

if (role === "worker") {
  const worker = new Worker("jobs", async (job) => record("ran", job.name), { connection });
  await worker.on("error", report).waitUntilReady();
  record("ready", process.pid);
} else {
  const queue = new Queue("jobs", { connection }).on("error", report);
  record("ready", process.pid);
  for await (const id of createInterface({ input: process.stdin })) {
    while (!(await queue.add(id, {}).catch(report))) {
      record("failed", id);
      await setTimeout(100);
    }
    record("acknowledged", id);
  }
}
