import type { Clock } from "./clock.js";
import { UnavailableError } from "./errors.js";
import { retryBudgetMs } from "./retry.js";
import type { Settings } from "./settings.js";
import { survey } from "./survey.js";
import { addressOf, type Target, type Transport } from "./transport.js";
import type { Endpoint } from "./url.js";
import { warn } from "./warnings.js";
import { decodeInfo, decodeResponse, Failure, type Message, type NodeInfo, shiftTokens } from "./wire.js";

/** The longest response time to which the timeouts adapt. */
const maxSlownessMs = 5000;
/** The shortest time between two DNS lookups of a host. */
const resolveIntervalMs = 1000;

/** Knows the nodes, the order in which to use them, and how long they take. */
export class Nodes {
  /** The recent response time. It rises at once, and falls by a quarter with each faster response. */
  slownessMs = 0;
  /** The first receives all calls. A node that fails moves to the end. It is empty until a node has responded. */
  #order: Target[] = [];
  readonly #resolved = new Map<Endpoint, Target[]>();
  readonly #resolving = new Set<Endpoint>();
  #resolvedAt = -Infinity;
  /** The cluster that this client has used, or "" for nodes that are not in a Raft cluster. */
  #clusterId = "";
  /** The nodes that have named that cluster since they were selected. */
  readonly #verified = new WeakSet<Target>();
  /** The nodes that named another cluster when they were last asked. */
  readonly #foreign = new WeakSet<Target>();
  #surveying: Promise<void> | undefined;

  constructor(
    private readonly settings: Pick<Settings, "endpoints" | "timeoutMs" | "tokenOffset">,
    private readonly transport: Transport,
    private readonly running: Clock,
    private readonly closed: AbortSignal,
  ) {}

  get count(): number {
    return this.#order.length;
  }

  /** The daemon's tokens lack this, and all others have it. */
  get tokenOffset(): bigint {
    return this.settings.tokenOffset;
  }

  /** How long a node may take before another gets the same request. */
  get patienceMs(): number {
    return Math.max(this.settings.timeoutMs, 2 * this.slownessMs);
  }

  /** How long all nodes may be silent before a call fails. */
  get timeoutMs(): number {
    return Math.max(retryBudgetMs, 2 * this.patienceMs);
  }

  /** Makes the first contact, which concurrent calls share. Rejects with a Failure if no node can be used. */
  connect(): Promise<void> {
    return (this.#surveying ??= this.#survey().finally(() => (this.#surveying = undefined)));
  }

  /** Returns the first of the nodes that have been sent a call least often. */
  pick(asked: Target[]): Target {
    const times = (node: Target): number => asked.filter((other) => other === node).length;
    return this.#order.reduce((best, node) => (times(node) < times(best) ? node : best));
  }

  closeIdle(node: Target): void {
    this.transport.closeIdle(node);
  }

  /** Makes the node the last choice. No other node is contacted until a call needs one. */
  demote(node: Target): void {
    this.#verified.delete(node);
    if (this.#order.includes(node)) this.#order = [...this.#order.filter((other) => other !== node), node];
    if (this.running.now() < this.#resolvedAt + resolveIntervalMs) return;
    this.#resolvedAt = this.running.now();
    for (const endpoint of this.settings.endpoints) if (!this.#resolving.has(endpoint)) void this.#refresh(endpoint);
  }

  /** Rejects with a Failure unless the node is in the client's cluster. Another cluster would grant the same keys again. */
  async verify(node: Target, signal: AbortSignal): Promise<void> {
    if (this.#verified.has(node)) return;
    const { clusterId } = await this.#greet(node, signal);
    this.#clusterId ||= clusterId;
    if (clusterId !== this.#clusterId) throw this.#refuse(node, clusterId);
    this.#foreign.delete(node);
    this.#verified.add(node);
  }

  /** While another node may still be in the right cluster, this is an outage, which a waiter outlasts. */
  #refuse(node: Target, clusterId: string): Failure {
    const why = `${addressOf(node)} is not in the cluster that this client has used; if that was replaced, create a new client`;
    if (!this.#foreign.has(node)) warn(why);
    this.#foreign.add(node);
    // A node without a cluster may be about to join the right one.
    const replaced = clusterId !== "" && this.#order.every((other) => this.#foreign.has(other));
    return new Failure(new UnavailableError(why), replaced ? "refused" : "node");
  }

  /** Sends one request, for which the daemon may wait `waitMs`. Rejects with a Failure, also after the signal has aborted. */
  async post(target: Target, method: string, body: Message, signal: AbortSignal, waitMs = 0): Promise<Message> {
    const began = this.running.now();
    const response = await this.transport.post({ target, method, body: shiftTokens(body, -this.tokenOffset), signal });
    const tookMs = Math.min(this.running.now() - began - waitMs, maxSlownessMs);
    this.slownessMs = Math.max(tookMs, (this.slownessMs * 3) / 4);
    return shiftTokens(decodeResponse(response, body), this.tokenOffset);
  }

  async #greet(node: Target, signal: AbortSignal): Promise<NodeInfo> {
    return decodeInfo(await this.post(node, "DriverService/Info", {}, signal));
  }

  async #survey(): Promise<void> {
    const responded = await survey({
      endpoints: this.settings.endpoints,
      resolve: (endpoint) => this.#resolve(endpoint),
      greet: (node, signal) => this.#greet(node, signal),
      patienceMs: this.patienceMs,
      timeoutMs: this.timeoutMs,
      clock: this.running,
      signal: this.closed,
    });
    // The order is random, so that the clients of a failed node spread over the others.
    const ranked = responded.map((entry) => ({ ...entry, lot: this.running.random() }));
    ranked.sort((a, b) => +b.available - +a.available || +b.leader - +a.leader || a.lot - b.lot);
    this.#order = ranked.map(({ node }) => node);
    this.#clusterId = ranked.find(({ clusterId }) => clusterId)?.clusterId ?? "";
    if (ranked[0]) this.#verified.add(ranked[0].node);
    this.#merge();
  }

  async #resolve(endpoint: Endpoint): Promise<Target[]> {
    const targets = await this.transport.resolve(endpoint); // DNS has its own timeouts
    if (targets.length === 0) throw new Error("no DNS records");
    this.#resolved.set(endpoint, targets);
    return targets;
  }

  async #refresh(endpoint: Endpoint): Promise<void> {
    this.#resolving.add(endpoint);
    await this.#resolve(endpoint).catch(() => undefined); // the last addresses stay in use
    this.#resolving.delete(endpoint);
    this.#merge();
  }

  /** Drops the addresses that DNS no longer has, and appends the new ones. */
  #merge(): void {
    const fresh = new Map([...this.#resolved.values()].flat().map((node) => [addressOf(node), node]));
    const kept = this.#order.filter((node) => fresh.delete(addressOf(node)));
    this.#order = [...kept, ...fresh.values()];
  }
}
