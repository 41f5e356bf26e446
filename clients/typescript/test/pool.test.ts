import assert from "node:assert/strict";
import { test } from "node:test";
import { InvalidError, type MultiOptions } from "../src";
import { FakeClient } from "../src/testing";
import { acquires, healthy, held, refusal, reset, World } from "./fake";

const items = ["a", "b"];
const requests = (world: World): string[] => world.seen.filter(acquires).map(({ body }) => [body.key, body.label, body.ttl].join(" "));
const released = (world: World): unknown[] => [...new Set(world.bodies("Release").map(({ key }) => key))].sort();

test("a caller takes its turn, tries the items in order, and gives the turn back", async () => {
  const world = new World();
  world.script = (request) => (acquires(request) && request.body.key === "p/a" ? held(request) : undefined);
  assert.equal((await world.client.lockAny("p", ["a", "b", "c"], { label: "me" })).item, "b");
  assert.deepEqual([requests(world), released(world)], [["p me+pool 10.000s", "p/a me+item 30.000s", "p/b me+item 30.000s"], ["p"]]);
});

test("a try skips the queue", async () => {
  const client = new FakeClient();
  await client.lock("p");
  assert.equal((await client.lockAny("p", items, { waitMs: 0 })).item, "a");
});

test("one limit covers the whole wait, which leaves no request behind", async () => {
  for (const [turnAt, keys] of [[0, ["p", "p/a", "p/b"]], [3000, ["p", "p/a", "p/b"]], [Infinity, ["p"]]] as const) {
    const world = new World();
    world.script = (request) => (acquires(request) && (request.body.key !== "p" || request.at < turnAt) ? held(request) : undefined);
    const result = world.watch(world.client.lockAny("p", items, { waitMs: 9000 }));
    await world.clock.runTo(20_000);
    assert.deepEqual([result.at, released(world), world.busy], [9000, keys, false]);
    assert.match(String(result.error), /^HeldError: "p" is held/);
  }
});

test("spare items are released", async () => {
  const client = new FakeClient();
  const both = await client.lockAll(["p/a", "p/b"]);
  const waiter = client.lockAny("p", items);
  while ((await client.get("p/b")).waiters.length === 0);
  await both.release();
  assert.deepEqual([(await waiter).item, (await client.list()).map(({ key }) => key)], ["a", ["p/a"]]);
});

test("the turn uses the caller's TTL if the short one is refused", async () => {
  for (const reason of ["INVALID", "PERMISSION_DENIED"]) {
    const world = new World("dlm://a");
    world.script = ({ body }) => (body.ttl === "10.000s" ? refusal(reason) : undefined);
    const result = world.watch(world.client.lockAny("p", items));
    await world.clock.runTo(1000);
    assert.equal(result.value?.item, "a");
  }
});

test("the loss of the turn is ignored, and that of the item is not", async () => {
  const client = new FakeClient();
  const repair = await client.lock("p/a");
  const call = client.withAnyLock("p", ["a"], {}, ({ key }) => client.lose(key));
  while ((await client.get("p/a")).waiters.length === 0);
  client.lose("p");
  await repair.release();
  await assert.rejects(call, { name: "LostError", key: "p/a" });
});

test("an item that is lost while the turn is released is not handed out", async () => {
  const world = new World("dlm://a");
  world.script = (request) => {
    if (request.method === "Extend") return reset;
    return request.method === "Release" ? { ...healthy(request), delay: 1500 } : undefined;
  };
  const result = world.watch(world.client.lockAny("p", items, { ttlMs: 1000 }));
  await world.clock.runTo(5000);
  assert.match(String(result.error), /LostError.*p\/a/);
});

test("a wait outlasts an outage, and a try does not", async () => {
  const world = new World();
  world.script = (request) => (acquires(request) && request.body.key !== "p" && request.at < 60_000 ? reset : undefined);
  const [tried, waited] = [0, Infinity].map((waitMs) => world.watch(world.client.lockAny("p", ["a"], { waitMs })));
  await world.clock.runTo(70_000);
  assert.deepEqual([(tried?.error as Error).name, waited?.value?.item], ["UnavailableError", "a"]);
});

test("the refusal of one item ends the call", async () => {
  for (const method of ["TryLock", "Acquire"]) {
    const world = new World("dlm://a");
    world.script = (request) => {
      if (!acquires(request) || request.body.key === "p") return undefined;
      return request.method === method && request.body.key === "p/b" ? refusal("QUOTA_EXCEEDED") : held(request);
    };
    const result = world.watch(world.client.lockAny("p", items));
    await world.clock.runTo(30_000);
    assert.deepEqual([(result.error as Error).name, released(world).includes("p"), world.busy], ["QuotaExceededError", true, false]);
  }
});

test("an abort at any point leaves no lock and no waiter", async () => {
  for (const freeAt of [0, 30]) {
    for (let ticks = 0, granted = false; !granted; ticks++) {
      const [client, controller] = [new FakeClient(), new AbortController()];
      const both = await client.lockAll(["p/a", "p/b"]);
      const call = client.lockAny("p", items, { signal: controller.signal });
      for (let i = 0; i < ticks; i++) {
        if (i === freeAt) void both.release();
        await Promise.resolve();
      }
      controller.abort(new RangeError());
      const lock = await call.catch((error: unknown) => assert.ok(error instanceof RangeError));
      granted = lock !== undefined;
      await Promise.all([lock?.release(), both.release()]);
      assert.deepEqual(await client.list(), []);
    }
  }
});

test("invalid arguments of a pool", async () => {
  const client = new FakeClient();
  for (const [pool, list, options, message] of [
    ["", items, {}, /key is empty/],
    ["p", "ab", {}, /array/],
    ["p", [], {}, /number of items is 0/],
    ["p", Array.from({ length: 257 }, (_, i) => String(i)), {}, /number of items is 257/],
    ["p", ["a", ""], {}, /item is empty/],
    ["p", [1], {}, /item must be a string/],
    ["p", ["a".repeat(511)], {}, /at most 510/],
    ["p", ["a", "b", "a"], {}, /"a" twice/],
    ["p", items, { shared: true }, /unknown option/],
    ["p", items, () => undefined, /use withAnyLock/],
  ] as const) {
    const call = client.lockAny(pool, list as string[], options as MultiOptions);
    await assert.rejects(call, (error) => error instanceof InvalidError && message.test(error.message));
  }
});
