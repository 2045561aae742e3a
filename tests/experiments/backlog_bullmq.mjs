// Adds a large flow and drains a large backlog with BullMQ, for strong_large.py. Prints the seconds of each as JSON.
// Usage: node backlog_bullmq.mjs PORT CHILDREN JOBS. NODE_PATH locates BullMQ.

import assert from "node:assert/strict";
import console from "node:console";
import { createRequire } from "node:module";
import { performance } from "node:perf_hooks";
import process from "node:process";

const { FlowProducer, Queue } = createRequire(import.meta.url)("bullmq");
const [port, children, jobs] = process.argv.slice(2).map(Number);
const connection = { host: "127.0.0.1", port };
const BULK = 1000;

async function timed(action) {
  const start = performance.now();
  await action();
  return (performance.now() - start) / 1000;
}

const many = (length, more) => Array.from({ length }, (_, n) => ({ name: "job", data: { n }, ...more }));
const flows = new FlowProducer({ connection });
const [parents, steps, backlog] = ["parents", "steps", "backlog"].map((name) => new Queue(name, { connection }));

const flow = await timed(() =>
  flows.add({ name: "parent", queueName: "parents", children: many(children, { queueName: "steps" }) }),
);
assert.equal(await steps.getWaitingCount(), children);
assert.equal(await parents.getWaitingChildrenCount(), 1);

for (let added = 0; added < jobs; added += BULK) await backlog.addBulk(many(BULK));
assert.equal(await backlog.getWaitingCount(), jobs);
const drain = await timed(() => backlog.drain());
assert.equal(await backlog.getWaitingCount(), 0);

await Promise.all([flows, parents, steps, backlog].map((each) => each.close()));
console.log(JSON.stringify({ flow, drain }));
