// Two BullMQ workers run immediate, delayed, prioritized, retried and dependent jobs.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import process from "node:process";

// Unlike `import`, `require` searches NODE_PATH.
const { FlowProducer, Queue, QueueEvents, Worker } = createRequire(import.meta.url)("bullmq");
const nodes = process.env.REDIS_PORTS.split(" ").map((port) => ({
  connection: { host: "127.0.0.1", port: Number(port) },
}));

const handlers = {
  square: (job) => job.data * job.data,
  sum: async (job) => Object.values(await job.getChildrenValues()).reduce((a, b) => a + b),
  failOnce(job) {
    if (job.attemptsMade === 0) throw new Error("the first attempt fails");
    return "retried";
  },
};

const queue = new Queue("shop", nodes[0]);
const flows = new FlowProducer(nodes[1]);
const events = new QueueEvents("shop", nodes[2]);
const workers = nodes.slice(1).map((node) => new Worker("shop", async (job) => handlers[job.name](job), node));
const clients = [...workers, events, flows, queue];
clients.forEach((client) => client.on("error", assert.ifError));
await Promise.all(clients.map((client) => client.waitUntilReady()));
const result = (job) => job.waitUntilFinished(events, 30_000);

const numbers = [1, 2, 3, 4, 5, 6, 7, 8];
const jobs = await queue.addBulk(numbers.map((data) => ({ name: "square", data })));
assert.deepEqual(await Promise.all(jobs.map(result)), numbers.map((n) => n * n));
assert.equal(await result(await queue.add("square", 12, { delay: 500 })), 144);
assert.equal(await result(await queue.add("square", 13, { priority: 2 })), 169);
assert.equal(await result(await queue.add("failOnce", {}, { attempts: 2 })), "retried");
await assert.rejects(result(await queue.add("failOnce", {})), /the first attempt fails/);

const children = [3, 4].map((data) => ({ name: "square", queueName: "shop", data }));
assert.equal(await result((await flows.add({ name: "sum", queueName: "shop", children })).job), 25);
assert.deepEqual(await queue.getJobCounts("completed", "failed", "active"), { completed: 14, failed: 1, active: 0 });

await queue.obliterate();
assert.equal(await queue.getCompletedCount(), 0);
await Promise.all(clients.map((client) => client.close()));
