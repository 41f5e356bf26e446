// Prints the client's CPU time for an uncontended pair, beside redlock's. Each round runs in a new process.
// Usage: node bench.mjs DLM-URL REDIS-URL CALLERS

import { execFileSync } from "node:child_process";
import console from "node:console";
import { randomUUID } from "node:crypto";
import { Agent, request } from "node:http";
import process from "node:process";

const [warmUpPairs, timedPairs, rounds] = [2048, 2048, 3];
const [dlmUrl, redisUrl, callers, row] = process.argv.slice(2);

async function dlm() {
  const { Client } = await import("dlm-client");
  return new Client(dlmUrl);
}

async function redlock() {
  const [{ default: Redis }, { default: Redlock }] = [await import("ioredis"), await import("redlock")];
  return new Redlock([new Redis(redisUrl)]);
}

/** Returns a function that makes one request with node:http, without timeouts, retries or error handling. */
function bareHttp() {
  const options = { agent: new Agent({ keepAlive: true }), method: "POST", headers: { "content-type": "application/json" } };
  const [host, port] = dlmUrl.replace("dlm://", "").split(":");
  return (method, body) =>
    new Promise((resolve) => {
      request({ ...options, host, port, path: `/dlm.v1.LockService/${method}` }, (response) => {
        let text = "";
        response.on("data", (chunk) => (text += chunk)).on("end", () => resolve(JSON.parse(text)));
      }).end(JSON.stringify(body));
    });
}

async function barePair(post, key) {
  const { owner, token } = await post("TryLock", { key, ttl: "30s", requestId: randomUUID() });
  await post("Release", { key, owner, token });
}

const work = async () => undefined;
const rows = {
  "redlock acquire": [redlock, async (client, key) => (await client.acquire([key], 30_000)).release()],
  "dlm lock": [dlm, async (client, key) => (await client.lock(key)).release()],
  "redlock using": [redlock, (client, key) => client.using([key], 30_000, work)],
  "dlm withLock": [dlm, (client, key) => client.withLock(key, {}, work)],
  "node:http floor": [bareHttp, barePair],
};

/** Returns the microseconds of user and system time per pair. */
async function measure(connect, pair) {
  const client = await connect();
  const call = async (key, pairs) => {
    for (let i = 0; i < pairs; i++) await pair(client, key);
  };
  const keys = Array.from({ length: Number(callers) }, (_, i) => `bench-${process.pid}-${i}`);
  const run = (pairs) => Promise.all(keys.map((key) => call(key, pairs / keys.length)));
  await run(warmUpPairs);
  const before = process.cpuUsage();
  await run(timedPairs);
  const { user, system } = process.cpuUsage(before);
  return Math.round((user + system) / timedPairs);
}

if (row) {
  console.log(String(await measure(...rows[row])));
  process.exit();
}
const results = new Map(Object.keys(rows).map((name) => [name, []]));
for (let round = 0; round < rounds; round++) {
  for (const [name, times] of results) times.push(Number(execFileSync(process.execPath, [...process.argv.slice(1), name])));
}
for (const [name, times] of results) {
  times.sort((a, b) => a - b);
  console.log(`${name}: ${times[Math.floor(rounds / 2)]} µs (${times[0]} to ${times.at(-1)})`);
}
