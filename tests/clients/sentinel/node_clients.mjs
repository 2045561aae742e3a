// Writes to the master with ioredis or node-redis, after a read from a replica.

import assert from "node:assert";
import console from "node:console";
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import process from "node:process";
import { setTimeout as sleep } from "node:timers/promises";

const require = createRequire(import.meta.url);
const { ports, key, password, ssl_ca_certs: authority } = JSON.parse(process.env.SENTINEL);
const sentinels = ports.map((port) => ({ host: "127.0.0.1", port }));
const tls = authority && { ca: readFileSync(authority) };

async function ioredis() {
  const Redis = require("ioredis");
  const login = { password, sentinelPassword: password, tls, sentinelTLS: tls, enableTLSForSentinelMode: !!tls };
  const [master, replica] = ["master", "slave"].map((role) => new Redis({ sentinels, name: "mymaster", role, ...login }));
  master.on("error", console.error);
  await master.set("greeting", "hello");
  assert.equal(await replica.get("greeting"), "hello");
  assert.notEqual(replica.stream.remotePort, master.stream.remotePort);
  replica.disconnect();
  return (number) => master.sadd(key, number);
}

async function nodeRedis() {
  const options = { password, socket: tls ? { tls: true, ...tls } : {} };
  const client = require("redis").createSentinel({
    name: "mymaster",
    sentinelRootNodes: sentinels,
    nodeClientOptions: options,
    sentinelClientOptions: options,
    replicaPoolSize: 1,
  });
  await client.on("error", console.error).connect();
  await client.set("greeting", "hello");
  assert.equal(await client.get("greeting"), "hello");
  return (number) => client.sAdd(key, String(number));
}

const submit = await (process.argv[2] === "ioredis" ? ioredis() : nodeRedis());
for (let number = 0; ; await sleep(20)) {
  await submit(number).then(
    () => console.log(String(number++)),
    (error) => console.log(String(error)),
  );
}
