import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { HeldError, InvalidError, type LostError, type TakeoverOptions } from "../src";
import { FakeClient } from "../src/testing";
import { ok, refusal, type Reply, reset, type Seen, silent, World } from "./fake";

const hour = { windowMs: 3_600_000, label: "me" };
const nameOf = (error: unknown): string | undefined => (error as Error | undefined)?.name;
const on = (world: World, method: string, key = "k"): Seen[] => world.seen.filter((r) => r.method === method && r.body.key === key);
const holder = (owner: string, ttl: number, remaining = ttl): Reply =>
  ok({ lock: { key: "k", holders: [{ owner, token: "1", ttl: `${ttl}s`, remaining: `${remaining}s` }] } });
const running = holder("other+run:3600s/1", 30);
const free = ok({ lock: { key: "k" } });

/** Returns a world in which the first try finds the key held. */
function standingBy(get: (request: Seen) => Reply): World {
  const world = new World("dlm://a");
  world.script = (request) => {
    if (request.method === "Get") return get(request);
    return request === on(world, "TryLock")[0] ? refusal("HELD") : undefined;
  };
  return world;
}

test("a standby takes over when the lease expires, renews, and marks the tick as finished", async () => {
  const world = standingBy(({ at }) => (at < 100_500 ? holder("other+run:3600s/1", 30, Math.min(30, 100.5 - at / 1000)) : free));
  const result = world.watch(world.client.takeover("k", hour, () => new Promise<void>((end) => world.clock.timer(135_000, end))));
  await world.clock.runTo(135_000);
  await world.client.close();
  assert.deepEqual([result, world.busy], [{ at: 135_000, value: undefined }, false]);
  const tries = world.seen.filter(({ method }) => method === "TryLock").map(({ at, body }) => [at, body.key, body.label, body.ttl]);
  assert.deepEqual(tries, [
    [0, "k", "me+run:3600s", "30.000s"],
    [0, "k/standbys", "me+standby", "30.000s"],
    [100_501, "k", "me+takeover:3600s", "30.000s"],
    [100_501, "k/ttl-check", "me", "3600.000s"],
  ]);
  assert.deepEqual(on(world, "Extend").map(({ body }) => body.ttl), ["30.000s", "30.000s", "30.000s", "3600.000s"]);
  assert.deepEqual([world.bodies("Release").map(({ key }) => key), world.calls("Report")], [["k/standbys", "k/ttl-check"], ["a@135000"]]);
});

test("a standby is listed until it gives up", async () => {
  const world = standingBy(({ at }) => (at < 100_000 ? running : holder("other+run:3600s/1", 3600)));
  const result = world.watch(world.client.takeover("k", hour, () => assert.fail()));
  await world.clock.runTo(200_000);
  assert.deepEqual(on(world, "TryLock", "k/standbys").map(({ body }) => body.mode), ["MODE_SHARED"]);
  assert.deepEqual([on(world, "Release", "k/standbys").map(({ at }) => at), world.busy], [[result.at], false]);
});

test("a standby that cannot be listed takes over as soon", async () => {
  for (const reply of [reset, silent, refusal("PERMISSION_DENIED"), refusal("UNSUPPORTED")]) {
    const world = standingBy(({ at }) => (at < 20_500 ? holder("other+run:3600s/1", 30, 20.5 - at / 1000) : free));
    const { script } = world;
    world.script = (request) => (request.body.key === "k/standbys" ? reply : script(request));
    const result = world.watch(world.client.takeover("k", hour, () => world.clock.now()));
    await world.clock.runTo(100_000);
    assert.equal(result.value, 20_501);
  }
});

test("among runs, only an unfinished runner is waited for", async () => {
  for (const [reply, standsBy] of [
    [holder("x+once/1", 30), false],
    [holder("x+run:60s/1", 60), false], // its own window counts, not the standby's
    [holder("x+takeover:60s/1@app", 60), false],
    [holder("x+run:3600s/1", 30, 3000), false], // a renewal arrived after the mark
    [holder("x+run:60s/1", 30), true],
    [holder("a/b+takeover:9000s/1", 4000), true],
  ] as const) {
    const world = standingBy(() => reply);
    const result = world.watch(world.client.takeover("k", hour, () => assert.fail()));
    await world.clock.runTo(5000);
    assert.deepEqual([result.at, nameOf(result.error)], standsBy ? [undefined, undefined] : [0, "HeldError"], JSON.stringify(reply));
  }
});

test("a standby gives up before a mark that it has missed can expire", async () => {
  for (const [reply, name] of [
    [running, "HeldError"],
    [reset, "UnavailableError"],
    [silent, "UnavailableError"],
    [refusal("RATE_LIMITED"), "RateLimitedError"],
    [refusal("UNAUTHENTICATED"), "UnauthenticatedError"],
  ] as const) {
    const world = standingBy(({ at }) => (at === 0 ? running : reply));
    const result = world.watch(world.client.takeover("k", { windowMs: 100_000 }, () => assert.fail()));
    await world.clock.runTo(200_000);
    assert.deepEqual([result.at, nameOf(result.error), world.busy], [98_999, name, false]);
  }
});

test("a new call does not stand by without access", async () => {
  const refusing = (reply: Reply): World => {
    const world = new World();
    world.script = ({ method }) => (method === "Info" ? undefined : reply);
    return world;
  };
  for (const [world, name] of [
    [refusing(refusal("UNAUTHENTICATED")), "UnauthenticatedError"],
    [refusing(refusal("INVALID")), "InvalidError"],
    [standingBy(() => refusal("PERMISSION_DENIED")), "PermissionDeniedError"],
  ] as const) {
    const result = world.watch(world.client.takeover("k", hour, () => assert.fail()));
    await world.clock.runTo(12_000);
    assert.equal(nameOf(result.error), name);
  }
});

test("an outage at the start is outlasted, with one warning", async (t) => {
  const warn = t.mock.method(process, "emitWarning", () => undefined);
  for (const [reply, warnings] of [
    [reset, 1],
    [silent, 1],
    [refusal("GRANTS_PAUSED"), 1],
    [refusal("RATE_LIMITED"), 1],
    [refusal("INVALID", { permitsMismatch: { current: 2 } }), 0],
  ] as const) {
    for (const finished of [false, true]) {
      warn.mock.resetCalls();
      const world = new World("dlm://a");
      world.script = ({ method, at }) => {
        if (at < 100_000 && method !== "Info") return reply;
        if (method === "Get") return finished ? holder("x+run:3600s/1", 3600) : free;
        return finished && ["TryLock", "Acquire"].includes(method) ? refusal("HELD") : undefined;
      };
      const result = world.watch(world.client.takeover("k", hour, () => "ran"));
      await world.clock.runTo(200_000);
      assert.deepEqual([result.value ?? nameOf(result.error), warn.mock.callCount()], [finished ? "HeldError" : "ran", warnings]);
    }
  }
});

test("other locks only delay the run", async (t) => {
  t.mock.timers.enable({ apis: ["setTimeout", "Date"] });
  for (const options of [{}, { label: "x+once/y" }, { shared: true }, { permits: 2 }]) {
    const client = new FakeClient();
    const outcomes: unknown[] = [];
    await client.withLock("k", options, async () => {
      for (let i = 0; i < 2; i++) void client.takeover("k", hour, () => "ran").catch(nameOf).then((outcome) => outcomes.push(outcome));
      await setImmediate();
      if (!options.permits) client.lock("k", options).catch(() => undefined); // the key is never free
    });
    for (let polls = 0; polls < 3; polls++) {
      t.mock.timers.tick(1000);
      await setImmediate();
    }
    assert.deepEqual(outcomes, ["ran", "HeldError"]);
    assert.equal((await client.get("k")).waiters.length, options.permits ? 0 : 1);
    await client.close();
  }
});

test("a run under once has its role", async () => {
  assert.match(await new FakeClient().once("k", { minHoldMs: 1, label: "me" }, ({ owner }) => owner), /^me\+once\//);
});

test("a grant after the cutoff is given back", async () => {
  const world = standingBy(() => {
    world.clock.time = 3_600_000; // the process is paused, and no timer has run
    return free;
  });
  await assert.rejects(world.client.takeover("k", hour, () => assert.fail()), /the window is over/);
  assert.equal(on(world, "Release").length, 1);
});

test("the job does not run if the window is refused as a TTL", async () => {
  for (const [reply, name] of [
    [refusal("INVALID"), "InvalidError"],
    [refusal("PERMISSION_DENIED"), "PermissionDeniedError"],
    [refusal("HELD"), undefined],
    [reset, undefined],
  ] as const) {
    const world = new World();
    world.script = ({ body }) => (body.key === "k/ttl-check" ? reply : undefined);
    const result = world.watch(world.client.takeover("k", hour, () => "ran"));
    await world.clock.runTo(60_000);
    assert.deepEqual([nameOf(result.error), result.value, on(world, "Release").length], name ? [name, undefined, 1] : [name, "ran", 0]);
    if (name) assert.match(String(result.error), /window of 3600000 ms/);
  }
});

test("the mark is repeated, and never followed by a release", async () => {
  for (const [replies, reason] of [
    [Array<Reply>(20).fill(reset), undefined],
    [Array<Reply>(1000).fill(reset), "expired"],
    [Array<Reply>(1000).fill(silent), "expired"],
    [[refusal("LOST", { lost: { reason: "taken" } })], "taken"],
  ] as const) {
    const world = new World();
    world.next("Extend", ...replies);
    const result = world.watch(world.client.takeover("k", hour, () => undefined));
    await world.clock.runTo(30_000);
    assert.deepEqual([result.at !== undefined, (result.error as LostError | undefined)?.reason], [true, reason]);
    await world.client.close();
    assert.deepEqual([on(world, "Release"), world.calls("Report").length], [[], reason ? 0 : 1]);
  }
});

test("each outcome of a run either finishes the tick or passes it on", async () => {
  const fail = (): never => assert.fail(new RangeError());
  type Job = (world: World, shutdown: AbortController) => unknown;
  const outcomes: [string, boolean, Job, string | undefined, boolean][] = [
    ["success", false, () => 1, undefined, true],
    ["success with retries", true, () => 1, undefined, true],
    ["failure", false, fail, "RangeError", true],
    ["failure with retries", true, fail, "RangeError", false],
    ["shutdown", false, (_, shutdown) => (shutdown.abort(), fail()), "RangeError", false],
    ["success despite a shutdown", false, (_, shutdown) => shutdown.abort(), undefined, true],
    ["close", false, ({ client }) => client.close(), "LostError", false],
    ["expiry", false, ({ clock }) => (clock.time = 40_000), "LostError", false],
  ];
  for (const [name, retryFailed, job, error, finished] of outcomes) {
    const [world, shutdown] = [new World(), new AbortController()];
    const result = world.watch(world.client.takeover("k", { ...hour, retryFailed, signal: shutdown.signal }, () => job(world, shutdown)));
    await world.clock.runTo(100_000);
    const calls = [on(world, "Extend").length, on(world, "Release").length];
    assert.deepEqual([nameOf(result.error), calls], [error, finished ? [1, 0] : [0, 1]], name);
  }
});

test("an abort at any point before the run leaves no lock", async () => {
  let ranInTime = 0;
  for (let ticks = 0; ranInTime === 0; ticks++) {
    const [client, controller] = [new FakeClient(), new AbortController()];
    const job = (): never => {
      if (!controller.signal.aborted) ranInTime++;
      return assert.fail(new RangeError());
    };
    const call = assert.rejects(client.takeover("k", { ...hour, retryFailed: true, signal: controller.signal }, job), RangeError);
    for (let i = 0; i < ticks; i++) await Promise.resolve();
    controller.abort(new RangeError());
    await call;
    assert.deepEqual(await client.list(), []);
  }
});

test("an abort and close end a standby at once", async () => {
  for (const [reply, name] of [[running, "RangeError"], [silent, "RangeError"], [running, "ClosedError"], [silent, "ClosedError"]] as const) {
    const [world, controller] = [standingBy(() => reply), new AbortController()];
    const result = world.watch(world.client.takeover("k", { ...hour, signal: controller.signal }, () => assert.fail()));
    await world.clock.runTo(1500);
    if (name === "ClosedError") void world.client.close();
    else controller.abort(new RangeError());
    await world.clock.runTo(1500);
    assert.deepEqual([result.at, nameOf(result.error), world.busy], [1500, name, false]);
  }
});

test("on a FakeClient, fake timers control the standby and the window", async (t) => {
  t.mock.timers.enable({ apis: ["setTimeout", "Date"] });
  const client = new FakeClient();
  const run = (): Promise<string> => client.takeover("k", { windowMs: 59_500, label: "me" }, ({ owner }) => owner);
  void client.takeover("k", hour, () => new Promise(() => undefined));
  const standby = run();
  await setImmediate();
  client.lose("k");
  t.mock.timers.tick(1000);
  assert.match(await standby, /^me\+takeover:60s\//);
  t.mock.timers.tick(59_999);
  await assert.rejects(run(), HeldError);
  t.mock.timers.tick(1);
  assert.match(await run(), /^me\+run:60s\//);
});

test("invalid arguments of takeover", async () => {
  const client = new FakeClient();
  for (const [key, options, message] of [
    ["k", {}, /windowMs must be a number/],
    ["k", { windowMs: 0 }, /windowMs is 0/],
    ["k", { windowMs: NaN }, /windowMs is NaN/],
    ["k", { windowMs: 60_000, ttlMs: 30_001 }, /half the window/],
    ["k", { ...hour, retryFailed: "no" }, /retryFailed/],
    ["k", { ...hour, waitMs: 1 }, /unknown option/],
    ["k", { ...hour, tick: "a@b" }, /tick/],
    ["k".repeat(503), hour, /at most 502/],
  ] as const) {
    const call = client.takeover(key, options as TakeoverOptions, () => assert.fail());
    await assert.rejects(call, (error) => error instanceof InvalidError && message.test(error.message));
  }
});
