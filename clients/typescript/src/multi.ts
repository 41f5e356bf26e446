import type { Backend } from "./backend.js";
import { byteOrder, type Claim } from "./claim.js";
import { InvalidError, LostError } from "./errors.js";
import { discard, type Grant } from "./grant.js";
import { type Ending, handleOf, type Holding } from "./handle.js";
import type { MultiLock } from "./types.js";

/** Locks on several keys. The first that ends ends the group, but the others stay renewed until the release. */
export class Group implements Holding {
  #first: Grant | undefined;
  #released: Promise<void> | undefined;

  constructor(readonly grants: Grant[]) {
    for (const grant of grants) grant.onEnd(() => (this.#first ??= grant));
  }

  held(): boolean {
    return this.grants.every((grant) => grant.held());
  }

  ended(): Ending | undefined {
    return this.held() ? undefined : this.#first?.ended();
  }

  remainingMs(): number {
    return Math.min(...this.grants.map((grant) => grant.remainingMs()));
  }

  /** The listener is called for each lock that ends. */
  onEnd(listener: () => void): void {
    for (const grant of this.grants) grant.onEnd(listener);
  }

  release(): Promise<void> {
    this.held(); // a deadline that has passed must end the group before the release of another key does
    const releases = Promise.allSettled(this.grants.map((grant) => grant.release()));
    return (this.#released ??= releases.then((results) => {
      const errors = results.flatMap((result) => (result.status === "rejected" ? [result.reason as Error] : []));
      const error = [this.ended(), ...errors].find((error) => error instanceof LostError) ?? errors[0];
      if (error) throw error;
    }));
  }

  keys(): string[] {
    return this.grants.map(({ id }) => id.key).sort(byteOrder);
  }

  handle(): MultiLock {
    const ids = this.grants.map(({ id }) => id);
    const token = (key: string): bigint => {
      const id = ids.find((id) => id.key === key);
      if (!id) throw new InvalidError(`${JSON.stringify(key)} is not one of the locked keys`);
      return id.token;
    };
    return handleOf(this, { keys: this.keys(), token });
  }
}

/**
 * Acquires the claims one by one, within one wait. On failure it releases those that it has. The loss of one of them aborts
 * `controller`, which ends the wait for the next.
 */
export async function acquireAll(backend: Backend, claims: Claim[], controller: AbortController): Promise<Group> {
  const { signal } = controller;
  const began = backend.clock.now();
  const grants: Grant[] = [];
  try {
    for (const claim of claims) {
      const waitMs = Math.max(claim.waitMs - (backend.clock.now() - began), 0);
      const grant = await backend.acquire({ ...claim, waitMs }, signal);
      grants.push(grant);
      grant.onEnd(() => controller.abort(grant.ended()));
      for (const earlier of grants) earlier.held(); // its timer may be late
      signal.throwIfAborted();
    }
    return new Group(grants);
  } catch (error) {
    await Promise.all(grants.map(discard));
    throw error;
  }
}
