import assert from "node:assert/strict";
import { test } from "node:test";
import { ClosedError, type Lock, LostError, PermissionDeniedError, ReleasedError } from "../src";
import { acquires, healthy, held, ok, outdated, refusal, type Reply, reset, silent, term, World } from "./fake";

const lost = (reason: string) => (error: unknown) => error instanceof LostError && error.reason === reason;

function abortTime(world: World, lock: Lock): { at?: number } {
  return world.watch(new Promise((resolve) => lock.signal.addEventListener("abort", resolve)));
}

test("a lock is renewed every third of its TTL until its release, and then nothing keeps the process alive", async () => {
  const world = new World();
  {
    await using lock = await world.client.lock("k", { ttlMs: 3000 });
    assert.equal(lock.token, 9007199254740993n);
    await world.clock.runTo(3500);
    assert.equal(lock.remainingMs, 2470);
    assert.equal(world.busy, true);
  }
  assert.equal(world.busy, false);
  await world.clock.runTo(9000);
  assert.deepEqual(world.calls("Extend"), ["a@1000", "a@2000", "a@3000"]);
  assert.deepEqual(world.bodies("Release"), [{ key: "k", owner: "me/1", token: "9007199254740993" }]);
});

test("a deadline counts from the request, not from the response", async () => {
  const world = new World();
  const lock = await world.client.lock("k", { ttlMs: 3000 });
  world.next("Extend", ok(term(3000), 700));
  await world.clock.runTo(1700);
  assert.equal(lock.remainingMs, 1000 + 2970 - 1700);
});

test("a silent node leaves time to renew on another", async () => {
  const world = new World();
  const lock = await world.client.lock("k", { ttlMs: 3000 });
  world.script = ({ host }) => (host === "c" ? undefined : silent);
  await world.clock.runTo(3000);
  assert.deepEqual(world.calls("Extend"), ["a@1000", `b@${1000 + 985}`, `c@${1000 + 985 + 985 / 2}`]);
  assert.equal(lock.held, true);
});

const failures: Record<string, Reply> = {
  silence: silent,
  "a reset": reset,
  "a proxy's error": { status: 502, body: "<html>" },
  "an empty response": ok({}),
  "no quorum": refusal("UNAVAILABLE"),
  "refused credentials": refusal("UNAUTHENTICATED"),
  "a denied permission": refusal("PERMISSION_DENIED"),
  "a rate limit": refusal("RATE_LIMITED"),
};

for (const [name, reply] of Object.entries(failures)) {
  test(`after ${name} on all nodes, the loss is signalled exactly at the deadline`, async () => {
    const world = new World();
    const lock = await world.client.lock("k", { ttlMs: 3000 });
    const aborted = abortTime(world, lock);
    world.script = ({ method }) => (method === "Extend" ? reply : undefined);
    await world.clock.runTo(2970);
    assert.equal(aborted.at, 2970);
    assert.ok(lost("expired")(lock.signal.reason));
    assert.equal(world.busy, false);
  });

  test(`${name} in one renewal is no loss`, async () => {
    const world = new World();
    const lock = await world.client.lock("k", { ttlMs: 3000 });
    world.next("Extend", reply);
    await world.clock.runTo(9000);
    assert.equal(lock.held, true);
  });
}

const questions: Record<string, (lock: Lock, saved: AbortSignal) => unknown> = {
  held: (lock) => assert.equal(lock.held, false),
  remainingMs: (lock) => assert.equal(lock.remainingMs, 0),
  check: (lock) => assert.throws(() => lock.check(), lost("expired")),
  aborted: (_, saved) => assert.equal(saved.aborted, true),
  reason: (_, saved) => assert.ok(lost("expired")(saved.reason)),
  throwIfAborted: (_, saved) => assert.throws(() => saved.throwIfAborted(), lost("expired")),
  release: (lock) => assert.rejects(lock.release(), lost("expired")),
};

for (const [name, ask] of Object.entries(questions)) {
  test(`after a blocked event loop, ${name} reads the clock and notifies the listeners`, async () => {
    const world = new World();
    const lock = await world.client.lock("k", { ttlMs: 3000 });
    const { signal } = lock;
    let events = 0;
    signal.addEventListener("abort", () => events++);
    world.clock.time = 2969;
    lock.check();
    world.clock.time = 2970;
    const asked = ask(lock, signal);
    assert.equal(events, 1);
    await asked;
  });
}

test("a response that is handled after the deadline does not revive the lock", async () => {
  const world = new World();
  const lock = await world.client.lock("k", { ttlMs: 3000 });
  world.next("Extend", ok(term(3000), 10));
  await world.clock.runTo(1000);
  world.clock.time = 2970;
  await world.clock.runTo(2970);
  assert.equal(lock.held, false);
  await assert.rejects(lock.release(), lost("expired"));
  await world.clock.runTo(2970);
  assert.deepEqual(world.calls("Release"), ["a@2970"]);
});

test("renewals are batched, and each result applies to its own lock", async () => {
  const world = new World();
  const locks = await Promise.all(Array.from({ length: 130 }, (_, i) => world.client.lock(`k${i}`, { ttlMs: 3000 })));
  const errors = [{ error: { reason: "REASON_LOST", lost: { reason: "taken" } } }, { error: { reason: "REASON_UNAVAILABLE" } }];
  world.next("Extend", ok({ results: [...errors, ...Array<object>(62).fill(term(3000))] }));
  await world.clock.runTo(1000);
  assert.deepEqual(
    world.bodies("Extend").map((body) => (body.locks as unknown[] | undefined)?.length ?? body.key),
    [64, 64, 2, "k1"],
  );
  assert.equal(world.calls("Extend").at(-1), "b@1000");
  assert.deepEqual(
    locks.filter((lock) => !lock.held).map((lock) => [lock.key, (lock.signal.reason as LostError).reason]),
    [["k0", "taken"]],
  );
});

test("locks are renewed one by one on a daemon that has no batches", async () => {
  const world = new World();
  const locks = await Promise.all(["x", "y"].map((key) => world.client.lock(key, { ttlMs: 3000 })));
  world.script = ({ body }) => (body.locks ? outdated : undefined);
  await world.clock.runTo(9000);
  assert.deepEqual(
    locks.map((lock) => lock.remainingMs),
    [2970, 2970],
  );
});

test("thousands of waits do not delay a renewal", async () => {
  const world = new World();
  await world.client.lock("k", { ttlMs: 3000 });
  world.script = (request) => (acquires(request) ? held(request) : undefined);
  for (let i = 0; i < 2000; i++) void world.client.lock(`busy${i}`);
  await world.clock.runTo(1000);
  assert.equal(world.open, 128);
  assert.deepEqual(world.calls("Extend"), ["a@1000"]);
});

const releases: [string, Reply[], ((error: unknown) => boolean) | undefined][] = [
  ["reports a loss on its first attempt", [refusal("LOST")], lost("gone")],
  [
    "reports a loss after an attempt without effect",
    [refusal("UNAVAILABLE", { notApplied: true }), refusal("LOST")],
    lost("gone"),
  ],
  ["succeeds after a lost response", [reset, refusal("LOST")], undefined],
  ["succeeds after a timeout", [silent, refusal("LOST")], undefined],
  ["succeeds after an unknown outcome", [refusal("UNAVAILABLE"), refusal("RATE_LIMITED"), refusal("LOST")], undefined],
  ["reports a refusal", [refusal("PERMISSION_DENIED")], (error) => error instanceof PermissionDeniedError],
];

for (const [name, replies, matches] of releases) {
  test(`a release ${name}`, async () => {
    const world = new World();
    const lock = await world.client.lock("k", { ttlMs: 6000 });
    const attempts = replies.length;
    world.next("Release", ...replies);
    const results = [world.watch(lock.release()), world.watch(lock.release())];
    assert.ok(lock.signal.reason instanceof ReleasedError);
    await world.clock.runTo(9000);
    for (const result of results) assert.ok(matches ? matches(result.error) : "value" in result);
    assert.equal(world.calls("Release").length, attempts);
  });
}

test("a release that reaches no node warns after 5 s and goes on in the background", async (t) => {
  const warn = t.mock.method(process, "emitWarning", () => undefined);
  const world = new World();
  const lock = await world.client.lock("k", { ttlMs: 30_000 });
  world.script = ({ at }) => (at < 8000 ? reset : undefined);
  const result = world.watch(lock.release());
  await world.clock.runTo(5000);
  assert.deepEqual([result, warn.mock.callCount(), world.busy], [{ at: 5000, value: undefined }, 1, false]);
  await world.clock.runTo(30_000);
  assert.deepEqual(world.calls("Release"), ["a@0", "c@8250"]);
});

test("a renewal that races the release is no loss", async () => {
  const world = new World();
  const [lock] = await Promise.all([world.client.lock("k", { ttlMs: 3000 }), world.client.lock("other", { ttlMs: 6000 })]);
  world.next("Extend", refusal("LOST", {}, 100));
  await world.clock.runTo(1000);
  await lock.release();
  await world.clock.runTo(5000);
  assert.ok(lock.signal.reason instanceof ReleasedError);
  assert.equal(world.bodies("Extend").filter((body) => body.key === "k").length, 1);
});

test("withLock reports the function's outcome and a loss", async () => {
  const own = new Error("declined");
  const run = (blockMs: number, body: (lock: Lock) => unknown): Promise<unknown> => {
    const world = new World();
    return world.client.withLock("k", { ttlMs: 3000 }, (lock) => {
      world.clock.time += blockMs;
      return body(lock);
    });
  };
  const fail = (): never => {
    throw own;
  };
  assert.equal(await run(2969, () => 7), 7);
  await assert.rejects(run(2969, fail), (error) => error === own);
  await assert.rejects(
    run(2970, () => 7),
    lost("expired"),
  );
  await assert.rejects(run(2970, fail), { name: "LostError", cause: own, message: /declined/ });
  await assert.rejects(
    run(2970, (lock) => lock.check()),
    (error: Error) => lost("expired")(error) && !error.cause && /"9007199254740993"/.test(JSON.stringify(error)),
  );
});

test("close withdraws waits, releases locks, and keeps a function's lock until it returns", async () => {
  const world = new World();
  const { client, clock } = world;
  world.script = (request) => (acquires(request) && request.body.key === "busy" ? held(request) : undefined);
  const plain = await client.lock("plain", { ttlMs: 3000 });
  const wait = world.watch(client.lock("busy"));
  const section = world.watch(
    client.withLock("section", { ttlMs: 3000 }, () => new Promise<void>((end) => clock.timer(700, end))),
  );
  await clock.runTo(100);
  const closed = world.watch(client.close());
  assert.ok(lost("closed")(plain.signal.reason));
  await clock.runTo(9000);
  assert.ok(wait.error instanceof ClosedError);
  assert.ok(lost("closed")(section.error));
  const released = world.seen.filter(({ method }) => method === "Release").map(({ body, at }) => [body.key, at]);
  assert.deepEqual(released, [
    ["plain", 100],
    ["busy", 100],
    ["busy", 350],
    ["section", 700],
  ]);
  assert.deepEqual([closed.at, world.busy], [700, false]);
  await assert.rejects(client.lock("k"), ClosedError);
  await assert.rejects(client.get("k"), ClosedError);
});

test("close waits for a function until its lease ends, and for silent nodes 5 s", async () => {
  const world = new World();
  await world.client.lock("plain");
  void world.client.withLock("section", { ttlMs: 3000 }, () => new Promise(() => undefined));
  await world.clock.runTo(0);
  world.script = () => silent;
  const closed = world.watch(world.client.close());
  await world.clock.runTo(2970 + 5000);
  assert.deepEqual([closed.at, world.busy], [2970 + 5000, false]);
});

test("close does not wait for the function that calls it", async () => {
  const world = new World();
  const section = world.watch(world.client.withLock("k", { ttlMs: 3000 }, () => world.client.close()));
  await world.clock.runTo(9000);
  assert.ok(lost("closed")(section.error));
  assert.deepEqual([section.at, world.calls("Release").length, world.busy], [0, 1, false]);
});

test("lock and tryLock refuse a function", async () => {
  const { client, seen } = new World();
  const fn = (() => undefined) as never;
  for (const method of ["lock", "tryLock"] as const) {
    await assert.rejects(client[method]("k", {}, fn), /use withLock/);
    await assert.rejects(client[method]("k", fn), /use withLock/);
  }
  assert.deepEqual(seen, []);
});

test("close releases all locks, however long that takes", async () => {
  const world = new World();
  await Promise.all(Array.from({ length: 32 * 8 }, (_, i) => world.client.lock(`k${i}`)));
  world.script = () => ok({}, 1000);
  const closed = world.watch(world.client.close());
  await world.clock.runTo(8000);
  assert.deepEqual([closed.at, world.calls("Release").length], [8000, 32 * 8]);
});

test("a leader is notified a grace period early, and resigns only when its function has returned", async () => {
  const world = new World();
  let aborted: { at?: number } = {};
  const result = world.watch(
    world.client.lead("k", { nodeId: "eu/1", ttlMs: 3000 }, (lock) => {
      aborted = abortTime(world, lock);
      return new Promise<void>((end) => world.clock.timer(2800, end));
    }),
  );
  world.script = (request) => (request.method === "Extend" ? silent : healthy(request));
  await world.clock.runTo(3000);
  assert.equal(world.bodies("TryLock")[0]?.label, "eu/1");
  assert.equal(aborted.at, 2970 - 600);
  assert.deepEqual(
    world.seen.filter(({ method }) => method === "Release").map(({ at }) => at),
    [2800],
  );
  assert.ok(lost("expired")(result.error));
});
