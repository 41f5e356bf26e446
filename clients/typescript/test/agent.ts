// The agent through which tests/clients and the chaos tests drive the public API: one JSON object per line.

import { createInterface } from "node:readline";
import * as dlm from "../src";

interface Request {
  id: number;
  op: string;
  client: string;
  key: string;
  lock: number;
  target: number;
  url?: string;
  prefix?: string;
  ttl_ms?: number;
  wait_ms?: number;
  try?: boolean;
  shared?: boolean;
  permits?: number;
  label?: string;
  items?: string[];
  count?: number;
  window_ms?: number;
}

class Canceled extends Error {}

const kinds = [
  [dlm.HeldError, "held"],
  [dlm.LostError, "lost"],
  [dlm.InvalidError, "invalid"],
  [dlm.UnauthenticatedError, "unauthenticated"],
  [dlm.PermissionDeniedError, "denied"],
  [dlm.LimitError, "limited"],
  [dlm.UnsupportedError, "unsupported"],
  [dlm.UnavailableError, "unavailable"],
  [dlm.ClosedError, "closed"],
  [Canceled, "canceled"],
] as const;

const clients = new Map<string, dlm.Client>();
const waits = new Map<number, AbortController>();
const locks = new Map<number, { lock: dlm.Lock | dlm.MultiItemLock; leave: (last?: Promise<void>) => Promise<void> }>();

function send(line: object): void {
  process.stdout.write(JSON.stringify(line, (_, value: unknown) => (typeof value === "bigint" ? String(value) : value)) + "\n");
}

function find<K, V>(map: Map<K, V>, key: K): V {
  const value = map.get(key);
  if (!value) throw new Error(`${String(key)} is unknown`);
  return value;
}

const reasonOf = ({ reason }: dlm.LostError): string => (reason === "gone" || reason === "taken" ? "removed" : reason);
const infoOf = ({ key, holders, waiters }: dlm.KeyInfo): object => ({ key, holders, waiters: waiters.length });

function enter(request: Request, signal: AbortSignal, body: (lock: dlm.Lock | dlm.MultiItemLock) => Promise<void>): Promise<void> {
  const { key, ttl_ms: ttlMs, window_ms: windowMs, shared, permits, label, items } = request;
  const client = find(clients, request.client);
  const waitMs = request.try ? 0 : request.wait_ms;
  if (request.op === "campaign") return client.lead(key, { nodeId: label ?? "", ttlMs, signal }, body);
  if (windowMs) return client.takeover(key, { windowMs, ttlMs, label, signal }, body);
  if (items && request.count) return client.withItems(key, items, request.count, { ttlMs, waitMs, label, signal }, body);
  if (items) return client.withAnyLock(key, items, { ttlMs, waitMs, label, signal }, body);
  return client.withLock(key, { ttlMs, waitMs, shared, permits, label, signal }, body);
}

function hold(request: Request): Promise<object> {
  const { id } = request;
  const controller = new AbortController();
  waits.set(id, controller);
  return new Promise<object>((resolve, reject) => {
    const body = (lock: dlm.Lock | dlm.MultiItemLock): Promise<void> =>
      new Promise((end) => {
        locks.set(id, { lock, leave: (last) => (end(last), block) });
        lock.signal.addEventListener("abort", () => {
          if (!(lock.signal.reason instanceof dlm.LostError)) return;
          // Closing waits for the block, so the body ends as a user's would.
          if (lock.signal.reason.reason === "closed") end();
          else send({ event: "lost", lock: id, reason: reasonOf(lock.signal.reason) });
        });
        if ("items" in lock) resolve({ item: lock.items.join(",") });
        else resolve({ token: lock.token, owner: lock.owner, item: "item" in lock ? lock.item : "" });
      });
    const block = enter(request, controller.signal, body);
    block.catch(reject);
  }).finally(() => waits.delete(id));
}

/** Blocks the event loop for ever, except for one turn after each step. */
function stall(stepMs: number): void {
  setImmediate(() => {
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, stepMs);
    stall(stepMs);
  });
}

async function perform(request: Request): Promise<object> {
  switch (request.op) {
    case "open":
      clients.set(request.client, new dlm.Client(request.url));
      return {};
    case "close":
      await find(clients, request.client).close();
      return {};
    case "acquire":
    case "campaign":
      return hold(request);
    case "cancel":
      waits.get(request.target)?.abort(new Canceled("canceled"));
      return {};
    case "check": {
      const { lock } = find(locks, request.lock);
      const remaining = lock.remainingMs;
      return lock.held
        ? { held: true, remaining_ms: remaining }
        : { held: false, reason: reasonOf(lock.signal.reason as dlm.LostError) };
    }
    case "release": {
      const { leave } = find(locks, request.lock);
      locks.delete(request.lock);
      await leave(request.key ? find(clients, request.client).withLock(request.key, { waitMs: 0 }, () => undefined) : undefined);
      return {};
    }
    case "get":
      return { lock: infoOf(await find(clients, request.client).get(request.key)) };
    case "list":
      return { locks: (await find(clients, request.client).list(request.prefix)).map(infoOf) };
    case "leader": {
      const leader = await find(clients, request.client).leader(request.key);
      return leader ? { leader: leader.nodeId, token: leader.term } : {};
    }
    case "stall":
      stall(request.wait_ms ?? 0);
      return {};
    default:
      throw new Error(`unknown op ${request.op}`);
  }
}

createInterface({ input: process.stdin })
  .on("line", (line) => {
    const request = JSON.parse(line) as Request;
    perform(request).then(
      (reply) => send({ id: request.id, ...reply }),
      (error: unknown) =>
        send({
          id: request.id,
          error: kinds.find(([type]) => error instanceof type)?.[1] ?? "other",
          message: String(error),
          outcome: dlm.outcomeOf(error),
        }),
    );
  })
  .on("close", () => process.exit(0));
