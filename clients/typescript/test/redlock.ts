// Runs the recipe of the migration guide as printed. TestTypeScript in tests/clients names its servers in DLM_BACKEND and REDIS_URL.

import { Redis } from "ioredis";
import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { after, test } from "node:test";
import { runInThisContext } from "node:vm";
import { Client, HeldError, LostError } from "../src";
import { FakeClient } from "../src/testing";

/** The package's exports hide its own declarations. */
interface Redlock {
  acquire(keys: string[], ttlMs: number, settings: { retryCount: number }): Promise<{ release(): Promise<unknown> }>;
}
const { default: Redlock } = createRequire(__filename)("redlock") as { default: new (servers: Redis[]) => Redlock };

type HoldBoth = <T>(old: Redlock, client: Client, keys: string[], ttlMs: number, work: (signal: AbortSignal) => T) => Promise<T>;
const guide = readFileSync(join(__dirname, "../../../../docs/migrating.md"), "utf8");
const holdBoth = runInThisContext(`(${/^function holdBoth[^]*?^}/m.exec(guide)?.[0] ?? ""})`) as HoldBoth;

const redis = new Redis(process.env.REDIS_URL ?? assert.fail("REDIS_URL is not set"));
const redlock = new Redlock([redis]);
const client = new Client();
after(() => Promise.all([redis.quit(), client.close()]));

const tryOld = async (key: string): Promise<unknown> => (await redlock.acquire([key], 30_000, { retryCount: 0 })).release();
const tryNew = (key: string): Promise<unknown> => client.withLock(key, { waitMs: 0 }, () => undefined);

test("a process with both locks excludes those with either, and frees both", async () => {
  const result = await holdBoth(redlock, client, ["b", "a"], 30_000, async () => {
    for (const key of ["a", "b"]) {
      await assert.rejects(tryOld(key), { name: "ExecutionError" });
      await assert.rejects(tryNew(key), HeldError);
    }
    return 7;
  });
  assert.equal(result, 7);
  await Promise.all(["a", "b"].flatMap((key) => [tryOld(key), tryNew(key)]));
});

test("the loss of either lock stops the work and fails the call", { timeout: 60_000 }, async () => {
  const fake = new FakeClient();
  const work = (lose: () => unknown) => (signal: AbortSignal) => Promise.all([once(signal, "abort"), lose()]);
  const [loseNew, loseOld] = [work(() => fake.lose("new")), work(() => redis.del("old"))];
  await assert.rejects(holdBoth(redlock, fake, ["new"], 30_000, loseNew), LostError);
  await assert.rejects(holdBoth(redlock, fake, ["old"], 2000, loseOld));
  assert.deepEqual(await fake.list(), []);
});
