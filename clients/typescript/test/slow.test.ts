// Slow nodes, a busy daemon, a stalled program and a crowd of waiters, all with the default timeouts.

import assert from "node:assert/strict";
import { test } from "node:test";
import { type Lock, RateLimitedError } from "../src";
import type { Message } from "../src/wire";
import { healthy, millis, ok, refusal, type Reply, reset, type Seen, silent, term, World } from "./fake";

/** Responds as the daemon does to a waiter, whose ticket lasts 7.5 s from the call. */
function queued({ body }: Seen, position = 1, delay = 0): Reply {
  const resumeWithin = `${(7500 - millis(body.wait)) / 1000}s`;
  return refusal("HELD", { held: { position, resumeWithin } }, millis(body.wait) + delay);
}

const delayed = (request: Seen, delay: number): Reply => ({ ...healthy(request), delay });

/** Returns a world in which a lock with a TTL of 30 s was granted at 0. The calls so far are forgotten. */
async function holding(url?: string): Promise<{ world: World; lock: Lock }> {
  const world = new World(url);
  const lock = await world.client.lock("k");
  world.seen.length = 0;
  return { world, lock };
}

test("a late renewal counts from its own request, and few others are open meanwhile", async () => {
  const { world, lock } = await holding();
  world.next("Extend", ok(term(30_000), 19_600), ...Array<Reply>(20).fill(silent));
  await world.clock.runTo(29_599);
  assert.deepEqual(world.calls("Extend").slice(0, 5), ["a@10000", "b@12000", "c@14000", "a@18000", "b@23850"]);
  assert.deepEqual([world.calls("Extend").length, world.open], [9, 3]);
  await world.clock.runTo(29_600);
  assert.equal(lock.remainingMs, 10_000 + 29_700 - 29_600);
});

const hedgeFailures: Record<string, Reply> = {
  "is reset": reset,
  "finds no quorum": refusal("UNAVAILABLE"),
  "fails for each lock": ok({ results: Array<object>(2).fill({ error: { reason: "REASON_UNAVAILABLE" } }) }),
  "is refused as busy": refusal("RATE_LIMITED"),
};

for (const [name, reply] of Object.entries(hedgeFailures)) {
  test(`the first request stays open when its hedge ${name}`, async () => {
    const { world, lock } = await holding();
    await world.client.lock("other");
    world.script = (request) => (request.at === 10_000 ? delayed(request, 9000) : reply);
    await world.clock.runTo(19_000);
    assert.equal(lock.remainingMs, 10_000 + 29_700 - 19_000);
  });
}

test("a frozen node is left after 2 s, and no other node is surveyed", async () => {
  const { world } = await holding();
  world.script = ({ host }) => (host === "a" ? silent : undefined);
  await world.clock.runTo(22_000);
  assert.deepEqual([world.calls("Extend"), world.calls("Info")], [["a@10000", "b@12000", "b@22000"], []]);
});

test("after a failure only the next node is greeted, which is a random one", async () => {
  const world = new World();
  const lots = [0.9, 0.8, 0.1];
  world.clock.random = () => lots.shift() ?? 0;
  await world.client.list();
  world.next("List", reset);
  await world.client.list();
  assert.deepEqual([world.calls("Info").slice(3), world.calls("List")], [["c@0"], ["a@0", "a@0", "c@0"]]);
});

test("a dropped request to the only node is sent again on a new connection", async () => {
  const { world } = await holding("dlm://a");
  world.next("Extend", silent);
  await world.clock.runTo(12_000);
  assert.deepEqual([world.calls("Extend"), world.closedIdle], [["a@10000", "a@12000"], ["a@12000"]]);
});

test("a dropped request is sent to the same node again if the others refuse it", async () => {
  const { world } = await holding("dlm://a,b");
  world.next("Extend", silent, reset);
  await world.clock.runTo(12_000);
  assert.deepEqual(world.calls("Extend"), ["a@10000", "b@12000", "a@12000"]);
});

test("a dropped survey is repeated on one node", async () => {
  const world = new World();
  world.next("Info", silent, silent, silent);
  const result = world.watch(world.client.tryLock("k"));
  await world.clock.runTo(2200);
  assert.deepEqual([world.calls("Info"), result.value?.held], [["a@0", "b@0", "c@0", "a@2000"], true]);
});

test("another cluster cannot report a loss", async () => {
  const { world, lock } = await holding();
  const foreign = ({ method }: Seen): Reply => (method === "Info" ? ok({ properties: {}, clusterId: "two" }) : refusal("LOST"));
  world.script = (request) => ({ a: reset, b: foreign(request) })[request.host];
  await world.clock.runTo(11_000);
  assert.deepEqual([world.calls("Extend"), lock.held], [["a@10000", "b@10000", "c@10050"], true]);
});

test("a nearly expired lock does not end its batch's request, and is left out of later hedges", async () => {
  const world = new World();
  const long = await world.client.lock("long");
  await world.clock.runTo(9000);
  const short = await world.client.lock("short", { ttlMs: 3000 });
  world.script = (request) => (request.at === 10_000 ? delayed(request, 15_000) : silent);
  await world.clock.runTo(25_000);
  assert.equal((world.bodies("Extend")[1]?.locks as Message[]).length, 2);
  assert.deepEqual([short.held, long.remainingMs], [false, 10_000 + 29_700 - 25_000]);
  assert.deepEqual(new Set(world.seen.filter(({ at }) => at > 12_000).map(({ body }) => body.key)), new Set(["long"]));
});

test("the jitter of renewals is drawn once for each batch", async () => {
  const world = new World();
  await Promise.all(["x", "y", "z"].map((key) => world.client.lock(key)));
  const draws = [0.5, 0.2];
  world.clock.random = () => draws.shift() ?? 0;
  await world.clock.runTo(30_000);
  assert.deepEqual(world.calls("Extend"), ["a@10000", "a@18750", "a@28250"]);
});

for (const stepMs of [2500, 4000]) {
  test(`a program that blocks in steps of ${stepMs} ms acquires, renews and releases on one node`, async (t) => {
    const warn = t.mock.method(process, "emitWarning");
    const world = new World();
    world.script = (request) => delayed(request, stepMs + 1); // a new connection takes a second turn of the loop
    const lock = world.watch(world.client.tryLock("k"));
    await world.clock.stall(stepMs, 30);
    assert.ok(lock.value?.held);
    const released = world.watch(lock.value.release());
    await world.clock.stall(stepMs, 2);
    assert.deepEqual(["value" in released, warn.mock.callCount(), world.calls("Info").length], [true, 0, 3]);
    assert.deepEqual(new Set(world.seen.slice(3).map(({ host }) => host)), new Set(["a"]));
  });
}

test("a stalled program still leaves a frozen node before the deadline", async () => {
  const { world, lock } = await holding();
  world.script = ({ host }) => (host === "a" ? silent : undefined);
  await world.clock.stall(2500, 12);
  assert.deepEqual([world.calls("Extend").slice(0, 2), lock.held], [["a@10000", "b@20000"], true]);
});

for (const delay of [3000, 5000]) {
  test(`when each response takes ${delay} ms, a free key is granted and kept without hedges`, async () => {
    const world = new World();
    world.script = (request) => delayed(request, delay);
    const result = world.watch(world.client.tryLock("k"));
    await world.clock.runTo(120_000);
    assert.deepEqual([result.at, result.value?.held], [2 * delay, true]);
    assert.deepEqual(new Set(world.seen.filter(({ method }) => method !== "Info").map(({ host }) => host)), new Set(["a"]));
  });

  test(`when each response takes ${delay} ms, a waiter keeps its ticket and gets the released lock`, async () => {
    const world = new World().contended();
    world.script = (request) =>
      request.method === "Acquire" && request.at < 60_000 ? queued(request, 1, delay) : delayed(request, delay);
    const result = world.watch(world.client.lock("k"));
    await world.clock.runTo(80_000);
    const times = world.seen.filter(({ method }) => method === "Acquire").map(({ at }) => at);
    assert.ok(times.slice(1).every((at, i) => at - (times[i] ?? 0) > delay && at - (times[i] ?? 0) < 7500));
    assert.equal(result.value?.held, true);
  });
}

test("a grant that lapses before its confirmation is requested with its whole TTL", async () => {
  const world = new World();
  world.script = (request) =>
    request.method === "Extend" && request.at < 20_000 ? refusal("LOST", {}, 8000) : delayed(request, 8000);
  const { script } = world;
  world.script = (request) => (request.method === "TryLock" && request.at === 8000 ? refusal("HELD") : script(request));
  const result = world.watch(world.client.lock("k"));
  await world.clock.runTo(40_000);
  assert.deepEqual([world.calls("TryLock"), result.value?.held], [["a@8000", "a@24000"], true]);
});

test("silent nodes fail a try after 10 s, with few hedges in all", async () => {
  const { world } = await holding();
  world.script = ({ method }) => (method === "TryLock" ? silent : undefined);
  const tries = Array.from({ length: 100 }, (_, i) => world.watch(world.client.tryLock(`k${i}`)));
  await world.clock.runTo(5000);
  assert.equal(world.open, 32 + 8 + 8);
  await world.clock.runTo(10_000);
  assert.match(String(tries[0]?.error), /UnavailableError: no response within 10000 ms/);
});

const throttles: Record<string, (seconds: number) => Reply> = {
  "the daemon": (seconds) => ({ ...refusal("RATE_LIMITED", { retryAfter: `${seconds}s` }), retryAfter: "999" }),
  "the daemon's header": (seconds) => ({ ...refusal("RATE_LIMITED"), retryAfter: String(seconds) }),
  "a proxy": (seconds) => ({ status: 429, body: "<html>", retryAfter: String(seconds) }),
};

for (const [name, throttle] of Object.entries(throttles)) {
  test(`a pause that ${name} asks for is kept, with jitter, on the same node`, async () => {
    const { world } = await holding();
    world.clock.random = () => 0.5;
    world.next("TryLock", throttle(2));
    void world.client.tryLock("x");
    await world.clock.runTo(3000);
    assert.deepEqual([world.calls("Acquire"), world.calls("Info"), world.closedIdle], [["a@2500"], [], []]);
  });

  test(`a try and a read fail at once if ${name} asks for more than 10 s`, async () => {
    const { world } = await holding();
    world.script = () => throttle(32);
    for (const call of [world.client.tryLock("x"), world.client.get("x")]) {
      await assert.rejects(call, { name: RateLimitedError.name, message: /busy.*retry after 32s/, retryAfterMs: 32_000 });
    }
  });

  test(`no pause that ${name} asks for outlasts a lock`, async () => {
    const { world, lock } = await holding();
    world.script = () => throttle(600);
    await world.clock.runTo(29_700);
    assert.deepEqual(world.calls("Extend").slice(0, 3), ["a@10000", "a@19850", "a@24775"]);
    assert.match(String(lock.signal.reason), /not renewed in time.*busy/);
  });

  test(`no pause that ${name} asks for outlasts a ticket, a wait or the use of a release`, async (t) => {
    const warn = t.mock.method(process, "emitWarning", () => undefined);
    const { world, lock } = await holding();
    world.contended();
    world.script = (request) => (request.at === 0 && request.method === "Acquire" ? queued(request) : throttle(600));
    const wait = world.watch(world.client.lock("x", { waitMs: 6000 }));
    void lock.release();
    await world.clock.runTo(15_000);
    assert.deepEqual(world.calls("Acquire"), ["a@0", "a@1", "a@3750.5", "a@5625.25", "a@6000"]);
    assert.ok(wait.error instanceof RateLimitedError);
    assert.deepEqual(world.seen.filter(({ body }) => body.token).map(({ at }) => at), [0, 15_000]);
    assert.match(String(warn.mock.calls[0]?.arguments[0]), /busy/);
  });
}

test("a proxy's 503 with a date pauses the client only when no other node is left", async (t) => {
  t.mock.method(Date, "now", () => 0);
  const { world } = await holding();
  world.next("List", ...Array<Reply>(3).fill({ status: 503, body: "", retryAfter: new Date(4000).toUTCString() }));
  void world.client.list();
  await world.clock.runTo(5000);
  assert.deepEqual(world.calls("List"), ["a@0", "b@0", "c@50", "a@4050"]);
});

test("of 600 waiters for a key, 32 make long polls, all keep their tickets, and no other call waits for them", async () => {
  const { world, lock } = await holding();
  world.contended();
  world.script = (request) => (request.method === "Acquire" && request.body.key === "busy" ? queued(request, 9) : undefined);
  for (let i = 0; i < 600; i++) void world.client.lock("busy");
  await world.clock.runTo(3000);
  assert.equal(world.open, 32);
  await world.clock.runTo(3760);
  world.seen.length = 0;
  await lock.release();
  await (await world.client.lock("free")).release();
  await world.clock.runTo(3760 + 7000);
  assert.equal(new Set(world.seen.filter(({ body }) => body.key === "busy").map(({ body }) => body.requestId)).size, 600);
});

test("a waiter that has lost its place gives up its long polls", async () => {
  const world = new World().contended();
  const polling = (): unknown[] => world.seen.filter(({ body }) => body.wait === "2.000s").map(({ body }) => body.label);
  world.script = (request) =>
    request.method === "Acquire" ? queued(request, request.body.label === "0" && request.at >= 2000 ? 99 : 9) : undefined;
  for (let i = 0; i < 33; i++) void world.client.lock("busy", { label: String(i) });
  await world.clock.runTo(4000);
  world.seen.length = 0;
  await world.clock.runTo(8000);
  assert.deepEqual([polling().includes("0"), polling().includes("32")], [false, true]);
});

test("renewals and releases do not queue behind acquisitions or reads", async () => {
  const { world, lock } = await holding();
  await world.clock.runTo(9000);
  world.script = ({ method }) => (method === "TryLock" || method === "List" ? silent : undefined);
  for (let i = 0; i < 200; i++) for (const call of [world.client.lock(`k${i}`), world.client.list()]) world.watch<unknown>(call);
  await world.clock.runTo(10_000);
  await lock.release();
  assert.deepEqual([world.open, world.calls("Extend"), world.calls("Release")], [32 + 16, ["a@10000"], ["a@10000"]]);
});

/** Returns the lock of a leader that was elected at 0. */
function leading(world: World, graceMs?: number): Promise<Lock> {
  return new Promise((elected, failed) => {
    const work = (lock: Lock): Promise<void> => new Promise(() => elected(lock));
    world.client.lead("k", { nodeId: "n", graceMs }, work).catch(failed);
  });
}

for (const delay of [3000, 6000]) {
  test(`a leader and a lock with the defaults survive renewals of ${delay} ms`, async () => {
    const world = new World();
    const locks = [await leading(world), await world.client.lock("other")];
    world.script = (request) => delayed(request, delay);
    await world.clock.runTo(120_000);
    assert.ok(locks.every((lock) => lock.remainingMs > 0));
  });
}

for (const { delay, chosen, graceMs } of [
  { delay: 3000, graceMs: 3000 },
  { delay: 4000, graceMs: 1900 },
  { delay: 6000, graceMs: 1500 },
  { delay: 6000, chosen: 3000, graceMs: 3000 },
]) {
  test(`after a response of ${delay} ms, a leader's grace period is ${graceMs} ms`, async () => {
    const world = new World();
    const lock = await leading(world, chosen);
    world.next("Extend", ok(term(15_000), delay), ...Array<Reply>(20).fill(silent));
    await world.clock.runTo(11_500);
    assert.equal(11_500 + lock.remainingMs, 5000 + 14_850 - graceMs);
  });
}
