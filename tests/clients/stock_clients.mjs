// Runs ioredis and node-redis with default settings for the Python checks, and prints each result as a line of JSON.
// Usage: node stock_clients.mjs restart|totals PORT. IOREDIS names the directory whose node_modules has both libraries.

import console from "node:console";
import { createRequire } from "node:module";
import path from "node:path";
import process from "node:process";
import { setTimeout as sleep } from "node:timers/promises";

const require = createRequire(path.resolve(process.env.IOREDIS, "index.js"));
const Redis = require("ioredis");
const address = { host: "127.0.0.1", port: Number(process.argv[3]) };

// Increments a counter until standard input closes.
async function restart() {
  const client = new Redis(address);
  // Failed connection attempts are reported here. They do not fail a command.
  client.on("error", () => {});
  const errors = [];
  process.stdin.resume();
  while (!process.stdin.readableEnded) {
    await client.incr("ioredis").catch((error) => errors.push(error.message));
    await sleep(2);
  }
  client.disconnect();
  return errors;
}

// Rewrites and reads each key, and returns how many reads were correct.
async function countReadable(client, keys) {
  await Promise.all(keys.map((key) => client.set(key, key)));
  const values = await Promise.all(keys.map((key) => client.get(key)));
  return values.filter((value, i) => value === keys[i]).length;
}

async function countScanned(pages) {
  let count = 0;
  for await (const page of pages) count += page.length;
  return count;
}

async function nodeRedisTotals(client) {
  await client.connect();
  const keys = await client.keys("*");
  const scanned = await countScanned(client.scanIterator());
  const counts = [await client.dbSize(), keys.length, scanned, await countReadable(client, keys)];
  await client.close();
  return counts;
}

// ioredis sends commands without keys to one node.
async function ioredisTotals(scaleReads) {
  const client = new Redis.Cluster([address], { scaleReads });
  const readable = await countReadable(client, await client.keys("*"));
  const size = await client.dbsize();
  const listed = (await client.keys("*")).length;
  const scanned = await countScanned(client.nodes()[0].scanStream());
  client.disconnect();
  return [size, listed, scanned, readable];
}

// Counts the keys by DBSIZE, KEYS, SCAN and GET with each kind of client.
async function totals() {
  const { createClient, createCluster } = require("redis");
  const rootNodes = [{ socket: address }];
  return {
    "node-redis": await nodeRedisTotals(createClient({ socket: address })),
    "node-redis cluster": await nodeRedisTotals(createCluster({ rootNodes })),
    "node-redis cluster with replicas": await nodeRedisTotals(createCluster({ rootNodes, useReplicas: true })),
    "ioredis cluster": await ioredisTotals("master"),
    "ioredis cluster with replicas": await ioredisTotals("slave"),
  };
}

console.log(JSON.stringify(await { restart, totals }[process.argv[2]]()));
