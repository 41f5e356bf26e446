import assert from "node:assert/strict";
import { test } from "node:test";
import { HeldError, InvalidError, type Lock, LostError } from "../src";
import { healthy, ok, refusal, reset, silent, term, World } from "./fake";

const minute = { minHoldMs: 60_000 };
const work = (world: World, endsAt: number) => () => new Promise<void>((end) => world.clock.timer(endsAt, end));
const ttls = (world: World, method: string): unknown[] => world.bodies(method).map(({ ttl }) => ttl);

test("the first grant covers the hold, renewals do not prolong it, and the key is freed at its end", async () => {
  const world = new World();
  const result = world.watch(world.client.once("job", minute, work(world, 35_000)));
  await world.clock.runTo(35_000);
  assert.deepEqual([result, world.busy], [{ at: 35_000, value: undefined }, false]);
  await world.clock.runTo(200_000);
  assert.deepEqual([ttls(world, "TryLock"), ttls(world, "Extend")], [["63.020s"], ["30.000s", "30.000s", "30.000s", "26.270s"]]);
  assert.deepEqual(world.bodies("Report"), [{ key: "job", owner: "me/1", token: "9007199254740993", plannedExpiry: true }]);
  assert.deepEqual(world.calls("Release"), ["a@60000"]);
});

test("a run that outlasts the hold is renewed, and released at once", async () => {
  const world = new World();
  const result = world.watch(world.client.once("job", minute, work(world, 100_000)));
  await world.clock.runTo(200_000);
  assert.deepEqual([result, world.calls("Release"), world.calls("Report")], [{ at: 100_000, value: undefined }, ["a@100000"], []]);
});

const endings: Record<string, [(world: World, lock: Lock) => unknown, string | undefined]> = {
  "a failure": [() => Promise.reject(new RangeError()), "RangeError"],
  "a release by the function": [(_, lock) => lock.release(), undefined],
  "a close during the run": [({ client }) => client.close(), "LostError"],
};

for (const [name, [end, error]] of Object.entries(endings)) {
  test(`the hold outlasts ${name}, and the client`, async () => {
    const world = new World();
    const result = world.watch(world.client.once("job", minute, (lock) => end(world, lock)));
    await world.clock.runTo(1000);
    const closed = world.watch(world.client.close());
    await world.clock.runTo(200_000);
    assert.deepEqual([(result.error as Error | undefined)?.name, closed.at], [error, 1000]);
    assert.deepEqual([world.calls("Report"), world.calls("Release")], [["a@0"], []]);
  });
}

test("a held key is not waited for", async () => {
  const world = new World().contended();
  await assert.rejects(
    world.client.once("job", minute, () => assert.fail()),
    HeldError,
  );
  assert.deepEqual(world.calls("Acquire"), []);
});

for (const [minHoldMs, cutoff] of [
  [3000, 2000],
  [300, 500],
] as const) {
  test(`with a hold of ${minHoldMs} ms, a claim is withdrawn after ${cutoff} ms`, async () => {
    const world = new World("dlm://a?timeout=1m");
    world.next("TryLock", silent);
    const result = world.watch(world.client.once("job", { minHoldMs }, () => assert.fail()));
    await world.clock.runTo(9000);
    assert.match(String(result.error), /UnavailableError: the tick is skipped/);
    assert.deepEqual([result.at, world.calls("Release")[0]], [cutoff, `a@${cutoff}`]);
  });
}

test("a grant that a paused process reads after two thirds of the hold is withdrawn", async () => {
  const world = new World();
  world.script = ({ method }) => void (world.clock.time += method === "TryLock" ? 40_001 : 0);
  await assert.rejects(
    world.client.once("job", minute, () => assert.fail()),
    /the tick is skipped/,
  );
  assert.equal(world.calls("Release").length, 1);
});

test("a forced release during a short run is a loss, and no planned expiry", async () => {
  const world = new World();
  world.next("Extend", refusal("LOST"));
  await assert.rejects(
    world.client.once("job", minute, () => 1),
    LostError,
  );
  assert.deepEqual(world.calls("Report"), []);
});

for (const [name, delay, extension, warnings] of [
  ["a slow grant is extended to the end of the hold", 5000, ok(term(63_020)), 0],
  ["a slow grant that cannot be extended causes a warning", 5000, reset, 1],
  ["a prompt grant needs no extension", 0, reset, 0],
] as const) {
  test(name, async (t) => {
    const warn = t.mock.method(process, "emitWarning", () => undefined);
    const world = new World("dlm://a?timeout=1m");
    world.script = (request) => ({ TryLock: { ...healthy(request), delay }, Extend: extension })[request.method];
    const result = world.watch(world.client.once("job", minute, () => 7));
    await world.clock.runTo(30_000);
    assert.deepEqual([result.value, warn.mock.callCount()], [7, warnings]);
  });
}

test("a daemon without a history does not fail the run", async () => {
  for (const reply of [{ status: 404, body: "" }, refusal("UNSUPPORTED")]) {
    const world = new World();
    world.next("Report", reply);
    assert.deepEqual([await world.client.once("job", minute, () => 7), world.calls("Report")], [7, ["a@0"]]);
  }
});

test("a tick has the name that Go gives it", async () => {
  const { client } = new World();
  const ticks: [string | Date | undefined, string][] = [
    [undefined, "job"],
    ["", "job@"],
    ["monday", "job@monday"],
    [new Date("2026-03-01T04:00:00+01:00"), "job@2026-03-01T03:00:00Z"],
    [new Date("2026-03-01T03:00:10.250Z"), "job@2026-03-01T03:00:10.25Z"],
  ];
  for (const [tick, key] of ticks) assert.equal(await client.once("job", { ...minute, tick }, (lock) => lock.key), key);
});

test("wrong options are refused without a request", async () => {
  const { client, seen } = new World();
  const changes: object[] = [
    ...[undefined, 0, NaN, Infinity, "60"].map((minHoldMs) => ({ minHoldMs })),
    ...["a@b", 5, new Date(NaN), "t".repeat(510)].map((tick) => ({ tick })),
    { ttlMs: 0 },
    { waitMs: 1 },
    { shared: true },
  ];
  const calls = changes.map((change) => client.once("job", { ...minute, ...change }, () => 1));
  calls.push(client.once("", { ...minute, tick: "t" }, () => 1));
  await Promise.all(calls.map((call) => assert.rejects(call, InvalidError)));
  assert.deepEqual(seen, []);
});
