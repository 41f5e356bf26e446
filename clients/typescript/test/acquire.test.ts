import assert from "node:assert/strict";
import { hostname } from "node:os";
import { test } from "node:test";
import * as dlm from "../src";
import { processLabel } from "../src/settings";
import { acquires, healthy, held, ok, outdated, refusal, type Reply, reset, silent, term, World } from "./fake";

const requestIds = (world: World): Set<unknown> => new Set(world.seen.map(({ body }) => body.requestId).filter(Boolean));

for (const method of ["lock", "tryLock"] as const) {
  test(`an uncontended pair with ${method} is two requests, and has the whole TTL`, async () => {
    const world = new World();
    const lock = await world.client[method]("k");
    assert.equal(lock.remainingMs, 29_700);
    await lock.release();
    assert.deepEqual(world.seen.map(({ method }) => method).slice(3), ["TryLock", "Release"]);
  });
}

test("the label is HOST:PID, unless the caller or an unusable host name says otherwise", async () => {
  const world = new World();
  for (const label of [undefined, "job", ""]) await world.client.lock("k", { label });
  assert.deepEqual(
    world.bodies("TryLock").map(({ label }) => label),
    [`${hostname()}:${process.pid}`, "job", undefined],
  );
  for (const host of ["my laptop", "h".repeat(128)]) assert.equal(processLabel(host), `pid:${process.pid}`);
});

test("a provisional grant is confirmed before it is returned", async () => {
  const world = new World().contended();
  const lock = await world.client.lock("k", { ttlMs: 30_000, permits: 3, label: "job" });
  const [requestId] = requestIds(world);
  assert.deepEqual(world.bodies("Acquire"), [{ key: "k", requestId, label: "job", ttl: "30.000s", wait: "0.001s", permits: 3 }]);
  assert.deepEqual([world.calls("Extend"), lock.remainingMs], [["a@0"], 29_700]);
  await world.client.lock("k", { shared: true });
  assert.equal(world.bodies("Acquire")[1]?.mode, "MODE_SHARED");
  assert.equal(requestIds(world).size, 2);
});

test("a grant that is lost before its confirmation is requested again", async () => {
  const world = new World().contended();
  world.next("Extend", refusal("LOST"));
  assert.equal((await world.client.lock("k")).held, true);
  assert.deepEqual([world.calls("Acquire").length, requestIds(world).size], [2, 1]);
});

test("a lock that expires in transit is never returned", async () => {
  const world = new World();
  world.script = (request) => ({ ...healthy(request), delay: request.method === "Info" ? 0 : 100 });
  const result = world.watch(world.client.lock("k", { ttlMs: 100 }));
  await world.clock.runTo(5000);
  assert.match(String(result.error), /UnavailableError.*raise ttlMs/);
  assert.deepEqual(world.calls("Release"), ["a@1000"]);
});

test("a wait is a series of short calls with one id, and is withdrawn when it is over", async () => {
  const world = new World().contended();
  world.script = (request) => (request.method === "Acquire" ? held(request) : undefined);
  const result = world.watch(world.client.lock("k", { waitMs: 5000, label: "job" }));
  await world.clock.runTo(9000);
  assert.deepEqual(world.calls("Acquire"), ["a@0", "a@1", "a@2001", "a@4001"]);
  assert.deepEqual(result, { at: 5000, error: new dlm.HeldError("k", "other/1", 4000) });
  assert.deepEqual(world.bodies("Release"), [{ key: "k", label: "job", requestId: [...requestIds(world)][0] }]);
});

test("a refused try needs no withdrawal, unless an earlier attempt has an unknown outcome", async () => {
  for (const before of [[], [reset]]) {
    const world = new World();
    const replies = [...before, refusal("HELD")];
    world.script = (request) => (acquires(request) ? replies.shift() : undefined);
    await assert.rejects(world.client.tryLock("k"), dlm.HeldError);
    assert.equal(world.calls("Release").length, before.length);
  }
});

for (const [during, method] of [
  ["the first try", "TryLock"],
  ["a wait", "Acquire"],
  ["the confirmation", "Extend"],
] as const) {
  test(`an abort during ${during} withdraws the request`, async () => {
    const world = method === "TryLock" ? new World() : new World().contended();
    const controller = new AbortController();
    world.next(method, silent);
    const result = world.watch(world.client.lock("k", { signal: controller.signal }));
    await world.clock.runTo(100);
    controller.abort("stop");
    await world.clock.runTo(350);
    assert.deepEqual(result, { at: 100, error: "stop" });
    assert.deepEqual(world.calls("Release"), method === "Extend" ? ["a@100"] : ["a@100", "a@350"]);
    assert.deepEqual([requestIds(world).size, world.busy], [1, false]);
  });
}

test("an abort at any step gives either a lock or a withdrawal", async () => {
  const outcomes = new Set<string>();
  for (let steps = 0; steps < 150; steps++) {
    const world = new World();
    const controller = new AbortController();
    const result = world.watch(world.client.lock("k", { signal: controller.signal }));
    for (let i = 0; i < steps; i++) await Promise.resolve();
    controller.abort();
    await world.clock.runTo(300);
    const count = (method: string): string => (world.calls(method).length > 0 ? method : "-");
    outcomes.add(`${count("TryLock")} ${count("Release")} ${result.value?.held ? "held" : "rejected"}`);
  }
  assert.deepEqual([...outcomes], ["- - rejected", "TryLock Release rejected", "TryLock - held"]);
});

test("a waiter leaves a silent node in time to keep its place", async () => {
  const world = new World("dlm://a,b?timeout=1m").contended();
  world.next("Acquire", refusal("HELD", { held: { resumeWithin: "1.2s" } }), silent);
  const result = world.watch(world.client.lock("k"));
  await world.clock.runTo(1000);
  assert.deepEqual(world.calls("Acquire"), ["a@0", "a@0", "b@1000"]);
  assert.deepEqual([result.at, requestIds(world).size], [1000, 1]);
});

test("a wait outlasts an outage, up to its own limit", async () => {
  const world = new World();
  world.script = (request) => (acquires(request) && request.at < 60_000 ? { status: 504, body: "<html>" } : undefined);
  const [unlimited, limited] = [world.watch(world.client.lock("k")), world.watch(world.client.lock("k", { waitMs: 20_250 }))];
  await world.clock.runTo(61_000);
  assert.deepEqual([unlimited.at, unlimited.value?.held], [60_250, true]);
  assert.deepEqual([limited.at, limited.error instanceof dlm.UnavailableError], [20_250, true]);
});

test("a client that has never reached a node gives up after 10 s, but an election does not", async () => {
  const world = new World();
  world.script = ({ at }) => (at < 20_000 ? reset : undefined);
  const calls = [world.client.lock("k"), world.client.tryLock("k"), world.client.get("k")].map((call) =>
    world.watch<unknown>(call),
  );
  const election = world.watch(world.client.lead("k", { nodeId: "n" }, () => "led"));
  await world.clock.runTo(21_000);
  for (const { at, error } of calls) {
    assert.equal(at, 10_250);
    assert.match(String(error), /^UnavailableError: no node responded: a:7420: connection reset; b:7420/);
  }
  assert.deepEqual(election, { at: 20_250, value: "led" });
});

const refusals: [Reply, typeof dlm.DlmError, string[]][] = [
  [refusal("INVALID"), dlm.InvalidError, ["a@0"]],
  [refusal("PERMISSION_DENIED"), dlm.PermissionDeniedError, ["a@0"]],
  [refusal("QUOTA_EXCEEDED"), dlm.QuotaExceededError, ["a@0"]],
  [refusal("UNSUPPORTED"), dlm.UnsupportedError, ["a@0"]],
  [refusal("UNAUTHENTICATED"), dlm.UnauthenticatedError, ["a@0", "b@0", "c@50", "a@150"]],
  [refusal("UNAVAILABLE", { storeRefused: true }), dlm.UnavailableError, ["a@0", "b@0", "c@50", "a@150"]],
  [outdated, dlm.UnsupportedError, ["a@0", "b@0", "c@50", "a@150"]],
];

for (const [reply, type, calls] of refusals) {
  test(`a refusal ends a wait with ${type.name} after ${calls.length} calls`, async () => {
    const world = new World();
    world.script = (request) => (acquires(request) ? reply : undefined);
    const result = world.watch(world.client.lock("k"));
    await world.clock.runTo(1000);
    assert.ok(result.error instanceof type);
    assert.deepEqual([...world.calls("TryLock"), ...world.calls("Acquire")], calls);
  });
}

test("a rate limit is retried on the same node", async () => {
  const world = new World().contended();
  world.next(
    "Acquire",
    refusal("RATE_LIMITED"),
    refusal("GRANTS_PAUSED"),
    ok({ key: "k", owner: "o", token: "1", ...term(3000) }),
  );
  const result = world.watch(world.client.lock("k", { ttlMs: 3000 }));
  await world.clock.runTo(150);
  assert.deepEqual([world.calls("Acquire"), result.value?.remainingMs], [["a@0", "a@50", "a@150"], 2970]);
});

test("nodes of different clusters are refused", async () => {
  const world = new World();
  world.script = ({ host, method }) => (method === "Info" ? ok({ properties: {}, available: true, clusterId: host }) : undefined);
  await assert.rejects(world.client.lock("k"), /InvalidError.*belong to different clusters/);
  assert.deepEqual(world.calls("TryLock"), []);
});

for (const [url, works] of [
  ["dlm://a,b,c", true],
  ["dlm://a,b,c,d", false], // d is down
] as const) {
  test(`at ${url}, b and c are ${works ? "a" : "no"} majority against the cluster of a`, async () => {
    const world = new World(url);
    const info = (host: string): ReturnType<typeof ok> =>
      ok({ properties: {}, available: true, leader: host === "a", clusterId: host === "a" ? "stray" : "one" });
    world.script = ({ host, method }) => (host === "d" ? reset : method === "Info" ? info(host) : undefined);
    const result = world.watch(world.client.lock("k"));
    await world.clock.runTo(100);
    assert.match(world.calls("TryLock").join(), works ? /^[bc]@0$/ : /^$/);
    assert.equal(/different clusters/.test(String(result.error)), !works);
  });
}

test("the client does not fail over to another cluster", async () => {
  const world = new World();
  await world.client.lock("k");
  world.script = ({ host }) => (host === "a" ? reset : ok({ properties: {}, available: true, clusterId: "two" }));
  const result = world.watch(world.client.tryLock("x"));
  await world.clock.runTo(11_250);
  assert.match(String(result.error), /is not in the cluster/);
  assert.deepEqual([world.calls("TryLock"), world.calls("Acquire")], [["a@0", "a@0"], []]);
});

for (const [url, replaced, fails] of [
  ["dlm://a", "a", true],
  ["dlm://a,b,c", "abc", true],
  ["dlm://a,b,c", "b", false],
] as const) {
  test(`a waiter at ${url} learns that ${replaced} returned as a new cluster`, async (t) => {
    const warn = t.mock.method(process, "emitWarning", () => undefined);
    const world = new World(url).contended();
    world.script = (request) => (request.method === "Acquire" ? held(request) : undefined);
    const waiter = world.watch(world.client.lock("k"));
    await world.clock.runTo(1000);
    world.script = () => reset;
    await world.clock.runTo(3000);
    const before = world.calls("Acquire").length;
    const stranger = ok({ properties: {}, available: true, clusterId: "two" });
    world.script = ({ host }) => (replaced.includes(host) ? stranger : reset);
    await world.clock.runTo(20_000);
    assert.equal(String(waiter.error).includes("is not in the cluster"), fails);
    const strangers = warn.mock.calls.filter((call) => /^\S+ is not in the cluster/.test(String(call.arguments[0])));
    assert.deepEqual([strangers.length, world.calls("Acquire").length], [replaced.length, before]);
  });
}

test("token_offset is added to tokens, and removed from requests", async () => {
  const world = new World("dlm://a?token_offset=1000");
  world.script = ({ method, body }) =>
    method === "TryLock" ? ok({ key: body.key, owner: "me/1", token: "7", ...term(3000) }) : undefined;
  const locks = [await world.client.lock("a", { ttlMs: 3000 }), await world.client.lock("b", { ttlMs: 3000 })];
  await world.clock.runTo(1500);
  for (const lock of locks) await lock.release();
  assert.deepEqual([locks[0]?.token, locks[1]?.token], [1007n, 1007n]);
  const sent = JSON.stringify([world.bodies("Extend"), world.bodies("Release")]);
  assert.deepEqual(sent.match(/"token":"\d+"/g), Array(4).fill('"token":"7"'));
});

test("a token that token_offset takes to 2^53 is given back", async () => {
  const world = new World("dlm://a?token_offset=9000000000000000");
  world.next("TryLock", ok({ key: "k", owner: "me/1", token: "7199254740992", ...term(3000) }));
  await assert.rejects(world.client.lock("k"), /InvalidError.*lower token_offset/);
  assert.deepEqual(world.calls("Release"), ["a@0"]);
});

test("get, list and leader decode all pages and fields", async () => {
  const world = new World();
  const lock = {
    key: "k",
    permits: 1,
    holders: [{ owner: "eu/1/XYZ", token: "9223372036854775807", ttl: "30s", held: "1.001s", remaining: "0.250s" }],
    waiters: [{ owner: "w/1", mode: "MODE_SHARED", waiting: "2s" }],
  };
  world.next("Get", ok({ lock }), ok({ lock }), ok({ lock: { key: "k" } }));
  assert.deepEqual(await world.client.get("k"), {
    key: "k",
    permits: 1,
    holders: [{ owner: "eu/1/XYZ", token: 2n ** 63n - 1n, shared: false, ttlMs: 30_000, heldMs: 1001, remainingMs: 250 }],
    waiters: [{ owner: "w/1", shared: true, waitingMs: 2000 }],
  });
  assert.deepEqual(await world.client.leader("k"), { nodeId: "eu/1", term: 2n ** 63n - 1n });
  assert.equal(await world.client.leader("k"), undefined);
  world.next("List", ok({ locks: [lock], nextAfter: "k" }), ok({ locks: [{ key: "k2" }] }));
  assert.deepEqual(
    (await world.client.list("k")).map(({ key }) => key),
    ["k", "k2"],
  );
  assert.deepEqual(world.bodies("List"), [
    { prefix: "k", after: "" },
    { prefix: "k", after: "k" },
  ]);
});

test("wrong arguments are refused without a request", async () => {
  const { client, seen } = new World();
  const options: object[] = [
    ...[0, -1, NaN, Infinity, "30", null].map((ttlMs) => ({ ttlMs })),
    ...[-1, NaN].map((waitMs) => ({ waitMs })),
    ...[0, 1.5].map((permits) => ({ permits })),
    ...["a b", "a\n", "é".repeat(65)].map((label) => ({ label })),
    { ttl: 30 },
    { shared: "false" },
    { shared: true, permits: 2 },
    { signal: new AbortController() },
    new AbortController().signal,
  ];
  const calls = [
    ...options.map((option) => client.lock("k", option)),
    ...["", "é".repeat(257), "\ud800", 42 as never].flatMap((key) => [client.lock(key), client.get(key)]),
    client.withLock("k", (() => 1) as never, undefined as never),
    client.withLock("k", {}, undefined as never),
    client.tryLock("k", { waitMs: 5 } as never),
    client.lead("k", { nodeId: "" }, () => 1),
    client.lead("k", { nodeId: "n", ttlMs: 1000, graceMs: 500 }, () => 1),
  ];
  await Promise.all(calls.map((call) => assert.rejects(call, dlm.InvalidError)));
  assert.deepEqual(seen, []);
});
