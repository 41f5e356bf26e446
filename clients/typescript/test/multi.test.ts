import assert from "node:assert/strict";
import { test } from "node:test";
import { ClosedError, HeldError, InvalidError, LostError, ReleasedError } from "../src";
import type { Message } from "../src/wire";
import { acquires, healthy, held, ok, refusal, type Reply, type Seen, silent, term, World } from "./fake";

const keysOf = (world: World, method: string): unknown[] => world.bodies(method).map(({ key }) => key);
const released = (world: World): unknown[] => world.bodies("Release").flatMap(({ key, token }) => (token ? [key] : []));

/** Responds to renewals as if the key had been removed. */
function removed(key: string, { method, body }: Seen): Reply | undefined {
  if (method !== "Extend") return undefined;
  if (!body.locks) return body.key === key ? refusal("LOST") : undefined;
  const results = (body.locks as Message[]).map((lock) => (lock.key === key ? { error: { reason: "REASON_LOST" } } : term(30_000)));
  return ok({ results });
}

test("keys are taken once each in the order of their UTF-8 bytes, renewed, and released", async () => {
  const world = new World();
  const sorted = ["B", "a", "\uff5e", "\u{1f600}"]; // UTF-16 has the last two the other way round
  const locks = await world.client.lockAll([...sorted.toReversed(), "a"]);
  await world.clock.runTo(95_000);
  assert.deepEqual([keysOf(world, "TryLock"), locks.token("a")], [sorted, 9007199254740993n]);
  assert.deepEqual(JSON.parse(JSON.stringify(locks)), { keys: sorted, held: true, remainingMs: 24_700 });
  assert.throws(() => locks.token("other"), InvalidError);
  await locks.release();
  assert.deepEqual([released(world), locks.signal.reason instanceof ReleasedError, world.busy], [sorted, true, false]);
});

test("waitMs limits the wait for all keys together, and a failure leaves none locked", async () => {
  const world = new World();
  world.script = (request) =>
    acquires(request) && (request.body.key === "b" || request.at < 2000) ? held(request) : undefined;
  const result = world.watch(world.client.lockAll(["a", "b", "c"], { waitMs: 5000 }));
  await world.clock.runTo(9000);
  assert.deepEqual([result, released(world)], [{ at: 5000, error: new HeldError("b", "other/1", 4000) }, ["a"]]);
});

const interruptions: Record<string, (world: World, controller: AbortController) => new (...args: never[]) => Error> = {
  "the loss of an earlier key": (world) => {
    const { script } = world;
    world.script = (request) => removed("b", request) ?? script(request);
    return LostError;
  },
  "an abort": (_, controller) => {
    controller.abort(new RangeError());
    return RangeError;
  },
  close: ({ client }) => {
    void client.close();
    return ClosedError;
  },
};

for (const [name, interrupt] of Object.entries(interruptions)) {
  test(`${name} ends the wait for a later key, and frees the others`, async () => {
    const world = new World();
    const controller = new AbortController();
    world.script = (request) => (acquires(request) && request.body.key === "c" ? held(request) : undefined);
    const result = world.watch(world.client.lockAll(["a", "b", "c"], { signal: controller.signal }));
    await world.clock.runTo(100);
    const type = interrupt(world, controller);
    await world.clock.runTo(11_000);
    assert.deepEqual([result.error instanceof type, released(world).includes("a"), world.busy], [true, true, false]);
  });
}

test("a key that expires unnoticed while the last one is granted fails the call", async () => {
  const world = new World();
  world.script = (request) => {
    if (request.method === "TryLock") world.clock.time += request.body.key === "a" ? 0 : 600;
    return request.method === "Extend" ? silent : healthy(request);
  };
  await assert.rejects(world.client.lockAll(["a", "b", "c", "d", "e", "f"], { ttlMs: 3000 }), { name: "LostError", key: "a" });
});

test("the loss of one key aborts the signal, and the others stay locked until the function returns", async () => {
  const world = new World();
  world.script = (request) => removed("b", request);
  let aborted = {};
  const result = world.watch(
    world.client.withLocks(["a", "b", "c"], ({ signal }) => {
      aborted = world.watch(new Promise((resolve) => signal.addEventListener("abort", () => resolve(signal.reason))));
      return new Promise<void>((end) => world.clock.timer(50_000, end));
    }),
  );
  await world.clock.runTo(49_999);
  const loss = new LostError("b", 9007199254740993n, "gone");
  assert.deepEqual([aborted, released(world)], [{ at: 10_000, value: loss }, []]);
  await world.clock.runTo(50_000);
  assert.deepEqual([result, released(world)], [{ at: 50_000, error: loss }, ["a", "c"]]);
});

test("a loss that only the release finds is reported before other errors", async () => {
  const world = new World();
  world.next("Release", refusal("PERMISSION_DENIED"), refusal("LOST"));
  await assert.rejects(
    world.client.withLocks(["a", "b"], {}, () => 1),
    { name: "LostError", key: "b" },
  );
});

test("close keeps all keys of a function until it returns", async () => {
  const world = new World();
  const result = world.watch(world.client.withLocks(["a", "b"], () => new Promise<void>((end) => world.clock.timer(700, end))));
  await world.clock.runTo(100);
  const closed = world.watch(world.client.close());
  await world.clock.runTo(1000);
  assert.deepEqual([world.calls("Release"), closed.at, result.error instanceof LostError], [["a@700", "a@700"], 700, true]);
});

test("wrong keys and options are refused without a request", async () => {
  const { client, seen } = new World();
  const tooMany = Array.from({ length: 65 }, (_, i) => `k${i}`);
  const calls = [
    ...[[], tooMany, ["a", ""], ["a", 1], "ab", undefined].map((keys) => client.lockAll(keys as string[])),
    client.lockAll(["a"], { shared: true } as never),
    client.lockAll(["a"], (() => 1) as never),
    client.withLocks(["a"], {} as never),
  ];
  await Promise.all(calls.map((call) => assert.rejects(call, InvalidError)));
  assert.deepEqual(seen, []);
});
