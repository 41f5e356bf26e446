import { onAbort, until } from "./async";
import { InvalidError, messageOf, UnavailableError } from "./errors";
import { exchange, type Runtime } from "./exchange";
import { hostPort, type Target } from "./transport";
import type { Endpoint } from "./url";
import { decodeInfo, Failure, type NodeInfo, nodeFailure } from "./wire";

export type Node = Target & NodeInfo;

/** How long other nodes may take once one has responded. */
const graceMs = 200;

export const addressOf = (target: Target): string => hostPort(target.ip, target.port);

/** Selects the node that receives all requests, until one of them fails. */
export class Nodes {
  /** How many nodes responded to the last probe. */
  count = 0;
  /** The cluster that this client has used, or "" for nodes that are not in a Raft cluster. */
  #clusterId = "";
  #current: Node | undefined;
  #selecting: Promise<Node> | undefined;
  /** The addresses that have failed, the most recent last. */
  #failed: string[] = [];

  constructor(
    private readonly endpoints: Endpoint[],
    private readonly runtime: Runtime,
    private readonly closed: AbortSignal,
  ) {}

  /** Rejects with a Failure if no node can be used. Concurrent calls share one probe. */
  async select(timeoutMs: number): Promise<Node> {
    if (this.#current) return this.#current;
    this.#selecting ??= this.#probeAll(timeoutMs)
      .then((results) => (this.#current = this.#choose(results)))
      .finally(() => (this.#selecting = undefined));
    return this.#selecting;
  }

  /** Makes the next request select again, unless that has happened since this node was selected. */
  retire(node: Node): void {
    if (this.#current !== node) return;
    this.#current = undefined;
    this.#failed = [...this.#failed.filter((address) => address !== addressOf(node)), addressOf(node)].slice(-100);
  }

  /** Calls Info on all addresses at once, so that silent nodes cost no timeout. Returns the results in order of arrival. */
  async #probeAll(timeoutMs: number): Promise<(Node | Failure)[]> {
    const { clock, transport } = this.runtime;
    const results: (Node | Failure)[] = [];
    const controller = new AbortController();
    const unlink = onAbort(this.closed, () => controller.abort());
    let responded = (): void => undefined;
    const first = new Promise<void>((resolve) => (responded = resolve));
    const record = (name: string) => (error: unknown) => {
      const ordinary = !(error instanceof Failure) || error.error instanceof UnavailableError;
      const kind = error instanceof Failure ? error.kind : "node";
      results.push(ordinary ? new Failure(new UnavailableError(`${name}: ${messageOf(error)}`), kind) : error);
    };
    const probe = async (target: Target): Promise<void> => {
      const request = {
        target,
        lane: "renew",
        method: "DriverService/Info",
        body: {},
        signal: controller.signal,
        onSent: () => undefined,
      } as const;
      results.push({ ...target, ...decodeInfo(await exchange(this.runtime, request, timeoutMs)) });
      responded();
    };
    const probeEndpoint = async (endpoint: Endpoint): Promise<void> => {
      const targets = await transport.resolve(endpoint); // DNS has its own timeouts
      if (targets.length === 0) throw new Error("no DNS records");
      await Promise.all(targets.map((target) => probe(target).catch(record(addressOf(target)))));
    };
    const all = Promise.all(this.endpoints.map((endpoint) => probeEndpoint(endpoint).catch(record(endpoint.host))));
    await Promise.race([first, all]);
    await until(clock, clock.now() + Math.min(graceMs, timeoutMs / 4), all);
    unlink();
    controller.abort();
    return [...results];
  }

  #choose(results: (Node | Failure)[]): Node {
    const failures = results.filter((result) => result instanceof Failure);
    const responded = results.filter((result): result is Node => !(result instanceof Failure));
    const nodes = responded.filter((node) => !this.#clusterId || node.clusterId === this.#clusterId);
    // Nodes of different clusters would each grant the same key.
    if (new Set(nodes.map((node) => node.clusterId).filter(Boolean)).size > 1) {
      throw new Failure(new InvalidError(`the nodes ${nodes.map(addressOf).join(", ")} belong to different clusters`), "refused");
    }
    const lastFailure = (node: Node): number => this.#failed.indexOf(addressOf(node));
    const [best] = nodes.sort((a, b) => +b.available - +a.available || lastFailure(a) - lastFailure(b) || +b.leader - +a.leader);
    if (best) {
      this.count = nodes.length;
      this.#clusterId ||= best.clusterId;
      return best;
    }
    if (responded.length > 0) {
      throw nodeFailure("no node is in the cluster that this client has used; if that was replaced, create a new client", false);
    }
    throw (
      failures.find((failure) => failure.kind !== "node") ??
      nodeFailure(`no node responded: ${failures.map(messageOf).join("; ")}`, false)
    );
  }
}
