import assert from "node:assert/strict";
import { test } from "node:test";
import * as dlm from "../src";
import { ok, World } from "./fake";

const roundTrip = (value: unknown): unknown => JSON.parse(JSON.stringify(value));

test("JSON.stringify writes the tokens of get, list and leader as strings", async () => {
  const world = new World();
  const token = "9223372036854775807";
  const lock = { key: "k", permits: 1, holders: [{ owner: "n/1", token, ttl: "3s", held: "1s", remaining: "2s" }] };
  world.script = ({ method }) => (method === "Info" ? undefined : ok({ lock, locks: [lock] }));
  const holder = { owner: "n/1", shared: false, token, ttlMs: 3000, heldMs: 1000, remainingMs: 2000 };
  const info = { key: "k", permits: 1, holders: [holder], waiters: [] };
  assert.deepEqual(roundTrip(await world.client.get("k")), info);
  assert.deepEqual(roundTrip((await world.client.get("k")).holders[0]), holder);
  assert.deepEqual(roundTrip(await world.client.list()), [info]);
  assert.deepEqual(roundTrip(await world.client.leader("k")), { nodeId: "n", term: token });
});

test("JSON.stringify writes the current state of a lock", async () => {
  const lock = await new World().client.lock("k", { ttlMs: 3000 });
  const identity = { key: "k", owner: "me/1", token: String(lock.token) };
  assert.deepEqual(roundTrip(lock), { ...identity, held: true, remainingMs: 2970 });
  await lock.release();
  assert.deepEqual(roundTrip(lock), { ...identity, held: false, remainingMs: 0 });
});

test("JSON.stringify writes the name, message and fields of an error", () => {
  const lost = new dlm.LostError("k", 7n, "gone");
  const errors: [Error, object][] = [
    [lost, { key: "k", token: "7", reason: "gone" }],
    [new dlm.HeldError("k", "n/1", 5), { key: "k", holder: "n/1", remainingMs: 5 }],
    [new dlm.RateLimitedError("busy", undefined, 5), { retryAfterMs: 5 }],
    [new dlm.UnavailableError("down", { cause: lost }), {}],
    [new dlm.ClosedError(), {}],
  ];
  for (const [error, fields] of errors) assert.deepEqual(roundTrip(error), { name: error.name, message: error.message, ...fields });
});
