import assert from "node:assert/strict";
import { test } from "node:test";
import { HeldError, InvalidError, LostError } from "../src";
import { FakeClient } from "../src/testing";
import { testContract } from "./contract";

testContract(() => new FakeClient());

test("lose signals every holder at once, and then serves the waiters", async () => {
  const client = new FakeClient();
  const readers = [await client.lock("k", { shared: true }), await client.lock("k", { shared: true })];
  const writer = client.lock("k");
  client.lose("k", "expired");
  for (const reader of readers) assert.deepEqual(reader.signal.reason, new LostError("k", reader.token, "expired"));
  for (const reader of readers) await assert.rejects(reader.release(), LostError);
  assert.deepEqual([(await writer).held, (await client.get("k")).holders.length], [true, 1]);
  assert.throws(() => client.lose("free"), InvalidError);
});

test("lose fails each kind of section, and its late release leaves the next holder alone", async () => {
  const client = new FakeClient();
  const sections = [
    (fn: () => unknown) => client.withLock("k", {}, fn),
    (fn: () => unknown) => client.withLocks(["j", "k"], fn),
    (fn: () => unknown) => client.lead("k", { nodeId: "n" }, fn),
    (fn: () => unknown) => client.takeover("k", { windowMs: 60_000 }, fn),
    (fn: () => unknown) => client.once("k", { minHoldMs: 60_000 }, fn),
  ];
  for (const section of sections) {
    const steal = (): unknown => {
      client.lose("k");
      return client.tryLock("k");
    };
    await assert.rejects(section(steal), { name: "LostError", key: "k", reason: "gone" });
    await assert.rejects(client.tryLock("k"), HeldError);
    client.lose("k");
  }
});

test("fake timers control waits and minimum holds, and expire no lock", async (t) => {
  t.mock.timers.enable({ apis: ["setTimeout", "Date"] });
  const client = new FakeClient();
  const lock = await client.lock("k", { ttlMs: 100 });
  const wait = assert.rejects(client.lock("k", { waitMs: 60_000 }), HeldError);
  const run = (): Promise<number> => client.once("job", { minHoldMs: 60_000 }, () => 1);
  await run();
  t.mock.timers.tick(59_999);
  await assert.rejects(run(), HeldError);
  assert.equal((await client.get("k")).waiters.length, 1);
  t.mock.timers.tick(1);
  await Promise.all([wait, run()]);
  assert.deepEqual([lock.held, lock.remainingMs], [true, 100]);
});
