// A BullMQ producer or worker for queue_failover.py, which describes the arguments and events.

import console from "node:console";
import { openSync, readFileSync, writeSync } from "node:fs";
import { createRequire } from "node:module";
import process from "node:process";
import { createInterface } from "node:readline";
import { setTimeout } from "node:timers/promises";

const { Queue, Worker } = createRequire(import.meta.url)("bullmq");
const [role, events, , ...sentinels] = process.argv.slice(2);
const address = (text) => ({ host: text.split(":")[0], port: Number(text.split(":")[1]) });
const { tls_ca: ca, ...login } = JSON.parse(process.env.QUEUE_LOGIN ?? "{}");
const connection = { name: "queues", sentinels: sentinels.map(address), ...login };
if (ca) {
  const tls = { ca: readFileSync(ca), maxVersion: "TLSv1.2" };
  Object.assign(connection, { tls, sentinelTLS: tls, enableTLSForSentinelMode: true });
}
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
