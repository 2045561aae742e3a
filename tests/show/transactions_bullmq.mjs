// A BullMQ producer and worker for transactions_benchmark.py, with default settings apart from the concurrency.
// Usage: node transactions_bullmq.mjs PORT CONCURRENCY. NODE_PATH locates BullMQ.
// Each input line is a number of seconds for which to add jobs. A worker then processes them, and one line of JSON
// reports the number of jobs and the duration of both phases.

import assert from "node:assert/strict";
import console from "node:console";
import { createRequire } from "node:module";
import { performance } from "node:perf_hooks";
import process from "node:process";
import { createInterface } from "node:readline";
import { clearTimeout, setTimeout } from "node:timers";

const { Queue, Worker } = createRequire(import.meta.url)("bullmq");
const [port, concurrency] = process.argv.slice(2).map(Number);
const connection = { host: "127.0.0.1", port };
const PROCESS_MS_MAX = 60_000;

async function timed(action) {
  const start = performance.now();
  await action();
  return (performance.now() - start) / 1000;
}

async function run(seconds) {
  const watchdog = setTimeout(() => assert.fail("the jobs did not finish"), seconds * 1000 + PROCESS_MS_MAX);
  const queue = new Queue("benchmark", { connection }).on("error", assert.ifError);
  const worker = new Worker("benchmark", async (job) => job.data.n, { connection, concurrency, autorun: false });
  worker.on("error", assert.ifError).on("failed", (_job, error) => assert.ifError(error));
  await Promise.all([queue.waitUntilReady(), worker.waitUntilReady()]);

  let jobs = 0;
  const deadline = performance.now() + seconds * 1000;
  async function produce() {
    while (performance.now() < deadline) await queue.add("job", { n: jobs++ });
  }
  const add = await timed(() => Promise.all(Array.from({ length: concurrency }, produce)));

  let completed = 0;
  const drained = new Promise((resolve) => worker.on("completed", () => ++completed === jobs && resolve()));
  const processing = await timed(() => Promise.race([drained, worker.run()]));

  await worker.close();
  assert.deepEqual(await queue.getJobCounts("completed", "active", "wait"), { completed: jobs, active: 0, wait: 0 });
  await queue.close();
  clearTimeout(watchdog);
  return { jobs, add, process: processing };
}

for await (const line of createInterface({ input: process.stdin })) {
  console.log(JSON.stringify(await run(Number(line))));
}
