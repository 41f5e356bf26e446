import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import { type Client, ClosedError, HeldError, InvalidError, LostError, outcomeOf } from "../src";
import { FakeClient } from "../src/testing";
import { acquires, held, ok, refusal, type Reply, reset, silent, World } from "./fake";

type Fn = () => unknown;
type Relative = (client: Client, fn: Fn, options?: { signal?: AbortSignal; label?: string }) => Promise<unknown>;

/** Each method that takes a function. All of them lock the key p/a. */
const relatives: Record<string, Relative> = {
  withLock: (client, fn, options) => client.withLock("p/a", { ...options }, fn),
  "a shared withLock": (client, fn, options) => client.withLock("p/a", { ...options, shared: true }, fn),
  "a semaphore": (client, fn, options) => client.withLock("p/a", { ...options, permits: 2 }, fn),
  withLocks: (client, fn, options) => client.withLocks(["p/a", "p/b"], { ...options }, fn),
  withAnyLock: (client, fn, options) => client.withAnyLock("p", ["a"], { ...options }, fn),
  withItems: (client, fn, options) => client.withItems("p", ["a", "b"], 2, { ...options }, fn),
  once: (client, fn, options) => client.once("p/a", { ...options, minHoldMs: 60_000 }, fn),
  takeover: (client, fn, options) => client.takeover("p/a", { ...options, windowMs: 3_600_000 }, fn),
  lead: (client, fn, options) => client.lead("p/a", { nodeId: options?.label ?? "n", signal: options?.signal }, fn),
};

const never = (): never => assert.fail("the function ran");
const failure = (promise: Promise<unknown>): Promise<unknown> => promise.then(never, (error: unknown) => error);
const throwing = (value: unknown) => (): never => {
  throw value;
};

/** Records the warnings with their times. */
function warningsOf(t: TestContext, world: World): { at: number; text: string }[] {
  const warnings: { at: number; text: string }[] = [];
  t.mock.method(process, "emitWarning", (text: string) => warnings.push({ at: world.clock.time, text }));
  return warnings;
}

for (const [name, call] of Object.entries(relatives)) {
  test(`${name} has not run after a wrong argument, an abort, a close or a refusal`, async () => {
    const [closed, denying] = [new FakeClient(), new World()];
    await closed.close();
    denying.script = (request) => (request.method === "Info" ? undefined : refusal("PERMISSION_DENIED"));
    const errors = await Promise.all(
      [
        call(new FakeClient(), never, { label: "two words" }),
        call(new FakeClient(), never, { signal: AbortSignal.abort() }),
        call(closed, never),
        call(denying.client, never),
      ].map(failure),
    );
    assert.deepEqual(
      errors.map((error) => [(error as Error).name, outcomeOf(error)]),
      ["InvalidError", "AbortError", "ClosedError", "PermissionDeniedError"].map((name) => [name, "not run"]),
    );
  });

  test(`${name} ran if its function failed, also with the error of a nested call`, async () => {
    const inner = new FakeClient();
    await inner.lock("busy");
    const refused = await failure(inner.withLock("busy", { waitMs: 0 }, never));
    const lost = await failure(inner.withLock("k", {}, () => inner.lose("k")));
    assert.deepEqual([refused instanceof HeldError, outcomeOf(refused), outcomeOf(lost)], [true, "not run", "ran unprotected"]);
    for (const thrown of [refused, lost, Object.freeze(new RangeError()), "text", undefined]) {
      await using client = new FakeClient();
      const error = await failure(call(client, throwing(thrown)));
      assert.deepEqual([error === thrown, outcomeOf(error)], [true, "ran"]);
    }
  });

  test(`${name} ran unprotected after a loss, whatever its function did`, async () => {
    for (const end of [() => 7, throwing(new RangeError()), throwing("text")]) {
      await using client = new FakeClient();
      const promise = call(client, () => {
        client.lose("p/a");
        return end();
      });
      const error = await failure(promise);
      assert.deepEqual([error instanceof LostError, outcomeOf(error), outcomeOf(promise)], [true, "ran unprotected", "ran unprotected"]);
    }
  });

  test(`a failed release does not make ${name} look as if it had not run`, async (t) => {
    for (const reply of [reset, silent, ...["PERMISSION_DENIED", "UNAUTHENTICATED", "INVALID", "RATE_LIMITED"].map((r) => refusal(r))]) {
      const world = new World();
      const warnings = warningsOf(t, world);
      const breakStore = (): number => {
        world.script = ({ method }) => (method === "Info" ? undefined : reply);
        return 7;
      };
      const result = world.watch(call(world.client, breakStore));
      await world.clock.runTo(40_000);
      if (name === "takeover") assert.equal(outcomeOf(result.error), "ran unprotected"); // a standby may run it again
      else assert.equal(result.value, 7);
      // The other two release nothing: their keys stay locked anyway.
      if (name !== "takeover" && name !== "once") assert.ok(warnings.some(({ text }) => /"p\/a".* may remain/.test(text)));
    }
  });

  test(`${name} warns after 3 s of paused grants or of an outage`, async (t) => {
    const faults: [Reply, boolean, RegExp][] = [
      [refusal("GRANTS_PAUSED"), false, /GRANTS_PAUSED/],
      [reset, true, /connection reset/],
    ];
    for (const [reply, readsFail, cause] of faults) {
      const world = new World();
      const warnings = warningsOf(t, world);
      world.script = (request) => {
        if (request.method === "Get") return readsFail ? reply : ok({ lock: {} });
        return acquires(request) ? reply : undefined;
      };
      const result = world.watch(call(world.client, never));
      await world.clock.runTo(3000);
      // The pause that begins at 2750 ms ends after the third second.
      assert.deepEqual([warnings.map(({ at }) => at), result], [[2750], {}]);
      assert.match(warnings[0]?.text ?? "", cause);
    }
  });
}

test("a wait repeats its warning each minute, and gets its lock after the pause", async (t) => {
  const world = new World();
  const warnings = warningsOf(t, world);
  world.script = (request) => (acquires(request) && request.at < 150_000 ? refusal("GRANTS_PAUSED") : undefined);
  const result = world.watch(world.client.lock("k"));
  await world.clock.runTo(151_000);
  const text = 'retrying "k": GRANTS_PAUSED';
  assert.deepEqual([warnings, result.value?.held], [[2750, 62_250, 121_750].map((at) => ({ at, text })), true]);
});

test("a wait for all items of a pool warns once a minute, and names the pool", async (t) => {
  const world = new World().contended();
  const warnings = warningsOf(t, world);
  world.script = ({ method, body }) => {
    if (method === "Get") return ok({ lock: {} });
    return method === "Acquire" && !String(body.key).includes("queue") ? refusal("GRANTS_PAUSED") : undefined;
  };
  world.watch(world.client.lockAny("p", ["a", "b", "c"]));
  await world.clock.runTo(100_000);
  assert.deepEqual(
    warnings.map(({ text }) => text),
    Array(2).fill('retrying "p": GRANTS_PAUSED'),
  );
});

test("a wait warns before a long pause that the daemon asks for, and after the timeout of silent nodes", async (t) => {
  for (const [reply, at] of [
    [refusal("RATE_LIMITED", { retryAfter: "60s" }), 0],
    [silent, 10_000],
  ] as const) {
    const world = new World();
    const warnings = warningsOf(t, world);
    world.script = (request) => (acquires(request) ? reply : undefined);
    world.watch(world.client.lock("k"));
    await world.clock.runTo(30_000);
    assert.deepEqual([warnings.length, warnings[0]?.at], [1, at]);
  }
});

test("a held key and a short outage cause no warning, but an unconfirmed withdrawal does", async (t) => {
  const [world, controller] = [new World(), new AbortController()];
  const warnings = warningsOf(t, world);
  world.script = (request) => {
    if (request.method === "Release" || (request.at >= 10_000 && request.at < 12_000)) return reset;
    return acquires(request) ? held(request) : undefined;
  };
  world.watch(world.client.lock("k", { signal: controller.signal }));
  await world.clock.runTo(100_000);
  controller.abort();
  await world.clock.runTo(101_000);
  assert.deepEqual(warnings, [{ at: 101_000, text: 'the request for "k" may remain until it expires: no node responded in time' }]);
});

test("a loss before the function starts is not a run", async () => {
  const world = new World();
  // Each reading of the clock takes a millisecond, so some TTL ends between the grant and the call.
  world.clock.now = () => world.clock.time++;
  const outcomes = new Set<string>();
  for (let ttlMs = 1; ttlMs < 60; ttlMs++) {
    let ran = false;
    const error = await world.client.withLock("k", { ttlMs }, () => void (ran = true)).catch((error: unknown) => error);
    if (error instanceof LostError) outcomes.add(`${ran}: ${outcomeOf(error)}`);
  }
  assert.deepEqual([...outcomes].sort(), ["false: not run", "true: ran unprotected"]);
});

test("a signal's reason that a function has thrown never reads as not run, and the promises are exact", async () => {
  for (const reason of [new Error("shutdown"), "shutdown"]) {
    const [client, controller] = [new FakeClient(), new AbortController()];
    const { signal } = controller;
    const ran = client.withLock("k", { signal }, () => {
      controller.abort(reason);
      signal.throwIfAborted();
    });
    await failure(ran);
    const refused = client.withLock("k", { signal }, never);
    assert.equal(await failure(refused), reason);
    assert.deepEqual([reason, ran, refused].map(outcomeOf), ["ran", "ran", "not run"]);
  }
});

test("each call of a closed client has its own outcome", async () => {
  const closed = new FakeClient();
  await closed.close();
  const nested = await failure(new FakeClient().withLock("k", {}, () => closed.withLock("k", {}, never)));
  const direct = await failure(closed.withLock("k", {}, never));
  assert.deepEqual([nested instanceof ClosedError, outcomeOf(nested), outcomeOf(direct)], [true, "ran", "not run"]);
});

test("outcomeOf follows causes, and promises no safe retry for other errors", async () => {
  const client = new FakeClient();
  const lock = await client.lock("k");
  const refused = await failure(client.tryLock("k"));
  const invalid = await failure(client.lockAll([]));
  client.lose("k");
  const lost = await failure(lock.release());
  const cycle = new Error();
  cycle.cause = cycle;
  assert.ok(invalid instanceof InvalidError);
  assert.deepEqual([new Error("wrapped", { cause: refused }), invalid, lost, cycle, null].map(outcomeOf), [
    "not run",
    "not run",
    "ran unprotected",
    "ran",
    "ran",
  ]);
});

test("`await using` warns of a refused release, and reports a loss even if its block fails", async (t) => {
  const world = new World();
  const warnings = warningsOf(t, world);
  const block = async (fn: Fn): Promise<unknown> => {
    await using lock = await world.client.lock("k");
    lock.check();
    return fn();
  };
  world.next("Release", refusal("PERMISSION_DENIED"), refusal("LOST"));
  assert.deepEqual([await block(() => 7), warnings.length], [7, 1]);
  assert.equal(outcomeOf(await failure(block(throwing(new RangeError())))), "ran unprotected");
});
