// What a FakeClient and a client of the daemon both do. testing.test.ts runs it with the first, and daemon.ts with the second.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { type Client, ClosedError, HeldError, InvalidError, LostError, ReleasedError } from "../src";
import { queueKey } from "../src/pool-rules";

async function awaitWaiters(client: Client, key: string, count: number): Promise<void> {
  while ((await client.get(key)).waiters.length !== count) await setImmediate();
}

const cases: Record<string, (client: Client, key: string) => Promise<void>> = {
  "waiters are served in order, with rising tokens": async (client, key) => {
    const first = await client.lock(key);
    assert.match(first.owner, new RegExp(`:${process.pid}/`));
    await assert.rejects(client.tryLock(key), { name: "HeldError", holder: first.owner });
    const tokens = [];
    for (let i = 1; i <= 3; i++) {
      tokens.push(client.withLock(key, {}, ({ token }) => token));
      await awaitWaiters(client, key, i);
    }
    await first.release();
    assert.throws(() => first.check(), ReleasedError);
    const granted = await Promise.all(tokens);
    assert.ok(granted.every((token, i) => token > (granted[i - 1] ?? first.token)));
    assert.deepEqual(await client.get(key), { key, permits: 0, holders: [], waiters: [] });
  },

  "readers share, and do not pass a waiting writer until it gives up": async (client, key) => {
    await Promise.all([client.lock(key, { shared: true }), client.lock(key, { shared: true })]);
    await assert.rejects(client.lock(key, { waitMs: 5 }), HeldError);
    const controller = new AbortController();
    const writer = client.lock(key, { signal: controller.signal });
    await awaitWaiters(client, key, 1);
    const reader = client.lock(key, { shared: true });
    await awaitWaiters(client, key, 2);
    controller.abort(new RangeError());
    await assert.rejects(writer, RangeError);
    assert.equal((await reader).held, true);
  },

  "a semaphore has one capacity": async (client, key) => {
    const [permit] = await Promise.all([client.lock(key, { permits: 2 }), client.lock(key, { permits: 2 })]);
    await assert.rejects(client.tryLock(key, { permits: 2 }), HeldError);
    for (const options of [{ permits: 3 }, { shared: true }, {}]) await assert.rejects(client.tryLock(key, options), InvalidError);
    await permit.release();
    await client.tryLock(key, { permits: 2 });
  },

  "several keys are taken all or none": async (client, key) => {
    const [a, b] = [`${key}/a`, `${key}/b`];
    const blocker = await client.lock(b);
    await assert.rejects(client.lockAll([b, a], { waitMs: 0 }), HeldError);
    assert.deepEqual((await client.get(a)).holders, []);
    const opposed = [client.withLocks([a, b], () => 1), client.withLocks([b, a], () => 2)];
    await blocker.release();
    assert.deepEqual(await Promise.all(opposed), [1, 2]);
    await using locks = await client.lockAll([b, a]);
    const listed = (await client.list(key)).map(({ key, holders }) => [key, holders[0]?.token]);
    assert.deepEqual(listed, [a, b].map((key) => [key, locks.token(key)]));
  },

  "a tick runs once": async (client, key) => {
    const run = (tick: string): Promise<string> => client.once(key, { minHoldMs: 600_000, tick }, () => tick);
    assert.deepEqual([await run("1"), await run("2")], ["1", "2"]);
    await assert.rejects(run("1"), HeldError);
  },

  "a standby takes over a failed run if asked to, and skips a finished one": async (client, key) => {
    const options = { windowMs: 600_000, tick: "1", retryFailed: true };
    const fail = (): never => assert.fail(new RangeError());
    await assert.rejects(client.takeover(key, options, fail), RangeError);
    assert.equal(await client.takeover(key, options, (lock) => lock.key), `${key}@1`);
    await assert.rejects(client.takeover(key, options, fail), HeldError);
    await assert.rejects(client.once(key, { minHoldMs: 600_000, tick: "1" }, fail), HeldError);
  },

  "a pool's callers get an item each, in order of arrival": async (client, key) => {
    const items = ["/dev/0", "b"];
    const repair = await client.lock(`${key}/b`);
    const first = await client.lockAny(key, items, { label: "é".repeat(64) });
    assert.deepEqual([first.item, first.key, first.owner.split("/")[0]], ["/dev/0", `${key}//dev/0`, `${"é".repeat(60)}+item:2`]);
    for (const waitMs of [0, 5]) await assert.rejects(client.lockAny(key, items, { waitMs }), { name: "HeldError", key });
    const second = client.lockAny(key, items);
    await awaitWaiters(client, repair.key, 1);
    const third = client.withAnyLock(key, items, {}, ({ item }) => item);
    await awaitWaiters(client, queueKey(key, items), 1);
    await repair.release();
    assert.equal((await second).item, "b");
    await first.release();
    assert.equal(await third, "/dev/0");
  },

  "the leader is visible during its term": async (client, key) => {
    await client.lead(key, { nodeId: "eu/1" }, async ({ token }) => {
      assert.deepEqual(JSON.parse(JSON.stringify(await client.leader(key))), { nodeId: "eu/1", term: String(token) });
    });
    assert.equal(await client.leader(key), undefined);
  },

  "close ends locks and waits": async (client, key) => {
    const lock = await client.lock(key);
    const wait = assert.rejects(client.lock(key), ClosedError);
    await awaitWaiters(client, key, 1);
    await Promise.all([client.close(), wait]);
    assert.throws(() => lock.check(), LostError);
  },
};

export function testContract(open: () => Client): void {
  for (const [name, run] of Object.entries(cases)) {
    void test(name, { timeout: 60_000 }, async () => {
      await using client = open();
      await run(client, name);
    });
  }
}
