// Uses rate-limiter-flexible (argument `limiter`) or redlock (`lock`) with one ioredis client for each node.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import process from "node:process";

// Unlike `import`, `require` searches NODE_PATH.
const require = createRequire(import.meta.url);
const Redis = require("ioredis");
const clients = process.env.REDIS_PORTS.split(" ").map((port) => new Redis(Number(port), "127.0.0.1"));

async function limiter() {
  const { RateLimiterRedis, RateLimiterRes } = require("rate-limiter-flexible");
  const limiters = clients.map((storeClient) => new RateLimiterRedis({ storeClient, points: 10, duration: 600 }));
  const results = await Promise.allSettled(Array.from({ length: 30 }, (_, i) => limiters[i % 3].consume("alice")));
  const refusals = results.filter(({ status }) => status === "rejected");
  for (const { reason } of refusals) {
    assert(reason instanceof RateLimiterRes && reason.msBeforeNext > 0, reason);
  }
  assert.equal(refusals.length, 20);
  assert.equal((await limiters[0].reward("alice", 25)).remainingPoints, 5);
  assert.equal((await limiters[0].get("alice")).consumedPoints, 5);
  await limiters[1].delete("alice");
  assert.equal((await limiters[2].consume("alice")).remainingPoints, 9);
}

async function lock() {
  const Redlock = require("redlock");
  // The cluster is one Redlock instance, because its nodes share their keys.
  const redlocks = clients.map((client) => new Redlock([client]));
  const held = await redlocks[0].acquire(["lock:ticket"], 30_000);
  await assert.rejects(redlocks[1].acquire(["lock:ticket"], 30_000), Redlock.LockError);
  await (await held.extend(30_000)).unlock();

  const tickets = [];
  async function issueTickets(client, node) {
    for (let i = 0; i < 10; i++) {
      const turn = await redlocks[node].acquire(["lock:ticket"], 30_000);
      const ticket = Number(await client.get("ticket"));
      tickets.push(ticket);
      await client.set("ticket", ticket + 1);
      await turn.unlock();
    }
  }
  await Promise.all(clients.map(issueTickets));
  assert.deepEqual(tickets, [...Array(30).keys()]);
}

await { limiter, lock }[process.argv[2]]();
await Promise.all(clients.map((client) => client.quit()));
