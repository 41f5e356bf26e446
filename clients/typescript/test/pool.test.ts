import assert from "node:assert/strict";
import { test } from "node:test";
import { InvalidError, type MultiOptions } from "../src";
import { queueKey, queueRole, rankTag } from "../src/pool-rules";
import { FakeClient } from "../src/testing";
import { acquires, healthy, held, ok, refusal, reset, World } from "./fake";

const items = ["a", "b"];
const queue = "p/queue-8872fa7b26b0c523";
const requests = (world: World): string[] => world.seen.filter(acquires).map(({ body }) => [body.key, body.label, body.ttl].join(" "));
const released = (world: World): unknown[] => [...new Set(world.bodies("Release").map(({ key }) => key))].sort();

/** Its client may not read, so every wait goes through the queue. */
class UnreadableWorld extends World {
  respond(script: World["script"]): void {
    this.script = (request) => (request.method === "Get" ? refusal("PERMISSION_DENIED") : script(request));
  }
}

test("a caller that may not read takes its turn, tries the items in order, and gives the turn back", async () => {
  const world = new UnreadableWorld();
  world.respond((request) => (acquires(request) && request.body.key === "p/a" ? held(request) : undefined));
  assert.equal((await world.client.lockAny("p", items, { label: "me" })).item, "b");
  assert.deepEqual(requests(world), [`${queue} me+pool 10.000s`, "p/a me+item 30.000s", "p/b me+item 30.000s"]);
  assert.deepEqual(released(world), [queue]);
  await assert.rejects(world.client.lockItems("p", items, 2), /PermissionDeniedError.*must read/);
});

test("a try skips the queue", async () => {
  const client = new FakeClient();
  await client.lock(queue);
  assert.equal((await client.lockAny("p", items, { waitMs: 0 })).item, "a");
});

test("one limit covers the whole wait, which leaves no request behind", async () => {
  for (const [turnAt, keys] of [[0, ["p/a", "p/b", queue]], [3000, ["p/a", "p/b", queue]], [Infinity, [queue]]] as const) {
    const world = new UnreadableWorld();
    world.respond((request) => (acquires(request) && (request.body.key !== queue || request.at < turnAt) ? held(request) : undefined));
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
    const world = new UnreadableWorld("dlm://a");
    world.respond(({ body }) => (body.ttl === "10.000s" ? refusal(reason) : undefined));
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
  client.lose(queueKey("p", ["a"]));
  await repair.release();
  await assert.rejects(call, { name: "LostError", key: "p/a" });
});

test("an item that is lost while the turn is released is not handed out", async () => {
  const world = new UnreadableWorld("dlm://a");
  world.respond((request) => {
    if (request.method === "Extend") return reset;
    return request.method === "Release" ? { ...healthy(request), delay: 1500 } : undefined;
  });
  const result = world.watch(world.client.lockAny("p", items, { ttlMs: 1000 }));
  await world.clock.runTo(5000);
  assert.match(String(result.error), /LostError.*p\/a/);
});

test("a wait outlasts an outage, and a try does not", async () => {
  const world = new UnreadableWorld();
  world.respond((request) => (acquires(request) && request.body.key === "p/a" && request.at < 60_000 ? reset : undefined));
  const [tried, waited] = [0, Infinity].map((waitMs) => world.watch(world.client.lockAny("p", ["a"], { waitMs })));
  await world.clock.runTo(70_000);
  assert.deepEqual([(tried?.error as Error).name, waited?.value?.item], ["UnavailableError", "a"]);
});

test("the refusal of one item ends the call", async () => {
  for (const method of ["TryLock", "Acquire"]) {
    const world = new UnreadableWorld("dlm://a");
    world.respond((request) => {
      if (!acquires(request) || request.body.key === queue) return undefined;
      return request.method === method && request.body.key === "p/b" ? refusal("QUOTA_EXCEEDED") : held(request);
    });
    const result = world.watch(world.client.lockAny("p", items));
    await world.clock.runTo(30_000);
    assert.deepEqual([(result.error as Error).name, released(world).includes(queue), world.busy], ["QuotaExceededError", true, false]);
  }
});

test("an abort at any point leaves no lock and no waiter", async () => {
  for (const [freeAt, count] of [[0, 1], [60, 1], [0, 2], [60, 2]] as const) {
    for (let ticks = 0, granted = false; !granted; ticks++) {
      const [client, controller] = [new FakeClient(), new AbortController()];
      const both = await client.lockAll(["p/a", "p/b"]);
      const call = client.lockItems("p", items, count, { signal: controller.signal });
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

test("the stored formats of a pool", () => {
  assert.equal(queueKey("p", ["\u{1f600}", "\uffee", "ab", "a"]), "p/queue-31e5b41582803ab2");
  assert.deepEqual([489, 490].map((n) => queueKey("p".repeat(n), items).length), [512, 490]);
  assert.deepEqual([queueRole(2), rankTag(1000, 255)], ["+count:2+pool", "+rank:0000000003e8000000ff"]);
});

test("a waiter delays only its items", async () => {
  const client = new FakeClient();
  const a = await client.lock("p/a");
  const waiter = client.lockAny("p", ["a"]);
  while ((await client.get("p/a")).waiters.length === 0);
  assert.equal((await client.lockAny("p", items, { waitMs: 5000 })).item, "b");
  await a.release();
  await waiter;
});

test("a newcomer leaves items for the waiters", async () => {
  const client = new FakeClient();
  await client.lock(queueKey("p", ["a", "b", "c"]), { label: "paused+count:2+pool" });
  assert.equal((await client.lockAny("p", ["c", "b", "a"])).item, "c");
  await assert.rejects(client.lockAny("p", ["a", "b", "c"], { waitMs: 10 }), { name: "HeldError" });
});

test("a crowd is served at once", async () => {
  const world = new World("dlm://a");
  const taken = new Set<unknown>();
  world.script = (request) => {
    const { key } = request.body;
    const holders = taken.has(key) ? [{ token: "1" }] : [];
    if (request.method === "Get") return { ...ok({ lock: { holders } }), delay: 10 };
    if (!acquires(request)) return undefined;
    taken.add(key);
    return { ...(holders.length > 0 ? held(request) : healthy(request)), delay: 10 };
  };
  const list = Array.from({ length: 100 }, (_, i) => String(i));
  const all = world.watch(Promise.all(list.map(() => world.client.lockAny("p", list))));
  await world.clock.runTo(2000);
  assert.equal(new Set(all.value?.map(({ item }) => item)).size, 100);
});

test("a partial item is yielded to an earlier caller, and does not count once it is lost", async () => {
  const client = new FakeClient();
  const b = await client.lock("p/b");
  const call = client.lockItems("p", ["b", "a"], 2, { waitMs: 20_000 });
  while ((await client.get("p/a")).holders.length === 0);
  const a = await client.lock("p/a", { label: `${rankTag(1, 0)}+item`, waitMs: 10_000 });
  await a.release();
  while ((await client.get("p/a")).holders.length === 0);
  client.lose("p/a");
  await b.release();
  const both = await call;
  assert.deepEqual([both.items, both.keys, both.token("p/a") > a.token], [["b", "a"], ["p/a", "p/b"], true]);
});

test("a count takes all items or none, and the loss of one ends the lock", async () => {
  const client = new FakeClient();
  await client.lock("p/b");
  for (const waitMs of [0, 10]) await assert.rejects(client.lockItems("p", items, 2, { waitMs }), { name: "HeldError" });
  for (const count of [0, 1.5, 3]) await assert.rejects(client.lockItems("p", items, count), /InvalidError: count is/);
  await assert.rejects(client.withItems("p", ["c", "d"], 2, {}, () => client.lose("p/d")), { name: "LostError", key: "p/d" });
  assert.deepEqual((await client.list()).map(({ key }) => key), ["p/b"]);
});
