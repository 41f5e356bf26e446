import { onAbort, until } from "./async.js";
import type { Clock } from "./clock.js";
import { InvalidError, messageOf, UnavailableError } from "./errors.js";
import { addressOf, type Target } from "./transport.js";
import type { Endpoint } from "./url.js";
import { Failure, type NodeInfo, nodeFailure } from "./wire.js";

/** How long other nodes may take once one has responded. */
const graceMs = 200;

export type Responder = NodeInfo & { node: Target };

export interface Survey {
  endpoints: Endpoint[];
  resolve: (endpoint: Endpoint) => Promise<Target[]>;
  greet: (node: Target, signal: AbortSignal) => Promise<NodeInfo>;
  /** The time after which one silent node is asked again. */
  patienceMs: number;
  timeoutMs: number;
  clock: Clock;
  signal: AbortSignal;
}

/**
 * Greets all addresses at once, so that silent nodes cost no timeout, and returns those that responded.
 * Rejects with a Failure if there are none, or if they belong to different clusters of which none has a majority.
 */
export async function survey({ endpoints, resolve, greet, patienceMs, timeoutMs, clock, signal }: Survey): Promise<Responder[]> {
  const responders = new Map<string, Responder>();
  const failures: Failure[] = [];
  const silent = new Set<Target>();
  const resolved = new Map<Endpoint, Target[]>();
  const controller = new AbortController();
  let wake = (): void => undefined;
  const woken = new Promise<boolean>((done) => (wake = () => done(true)));
  const probe = async (node: Target): Promise<void> => {
    silent.delete(node);
    silent.add(node); // at the end, so that the nodes are asked again in turn
    try {
      responders.set(addressOf(node), { node, ...(await greet(node, controller.signal)) });
      wake();
    } catch (error) {
      failures.push(named(addressOf(node), error));
    }
    silent.delete(node);
  };
  const probeEndpoint = (endpoint: Endpoint): Promise<unknown> =>
    resolve(endpoint).then(
      (nodes) => {
        resolved.set(endpoint, nodes);
        return Promise.all(controller.signal.aborted ? [] : nodes.map(probe));
      },
      (error: unknown) => failures.push(named(endpoint.host, error)),
    );

  const unlink = onAbort(signal, wake);
  const all = Promise.all(endpoints.map(probeEndpoint)).then(wake);
  const end = clock.now() + timeoutMs;
  let timedOut = false;
  for (let pauseMs = patienceMs; !timedOut && !(await until(clock, Math.min(clock.now() + pauseMs, end), woken)); pauseMs *= 2) {
    const [next] = silent;
    timedOut = clock.now() >= end;
    if (next && !timedOut) void probe(next);
  }
  if (responders.size > 0) {
    const first = clock.now();
    await until(clock, first + graceMs, all);
    if (!conclusive([...responders.values()])) await until(clock, first + patienceMs, all);
  }
  unlink();
  controller.abort();
  if (responders.size > 0) return oneCluster([...responders.values()], [...resolved.values()].flat(), endpoints.length - resolved.size);
  const causes = [...failures.map(messageOf), ...(timedOut ? [`no response within ${Math.round(timeoutMs)} ms`] : [])];
  const timing = { ...failures[0]?.timing, silentMs: timedOut ? timeoutMs : 0 };
  throw failures.find(({ kind }) => kind !== "node") ?? nodeFailure(`no node responded: ${causes.join("; ")}`, false, timing);
}

function clustersOf(responders: Responder[]): Set<string> {
  return new Set(responders.map(({ clusterId }) => clusterId).filter(Boolean));
}

/** Unless a node can serve and none is in another cluster, the nodes that are yet to respond may be the majority. */
function conclusive(responders: Responder[]): boolean {
  return responders.some(({ available }) => available) && clustersOf(responders).size <= 1;
}

/**
 * Nodes of different clusters would each grant the same key, so this keeps the cluster that has more than half of the addresses.
 * Those that did not respond count against each cluster. Otherwise two clients with the same URL could choose differently.
 */
function oneCluster(responders: Responder[], listed: Target[], unresolved: number): Responder[] {
  const clusters = clustersOf(responders);
  if (clusters.size <= 1) return responders;
  // A name such as localhost has both IP versions. One that no node uses must not make its nodes count twice.
  const isV6 = ({ ip }: Target): boolean => ip.includes(":");
  const versions = new Set(responders.map(({ node }) => isV6(node)));
  const total = new Set(listed.filter((node) => versions.has(isV6(node))).map(addressOf)).size + unresolved;
  for (const cluster of clusters) {
    const members = responders.filter(({ clusterId }) => clusterId === cluster);
    if (members.length > total / 2) return members;
  }
  const addresses = responders.map(({ node }) => addressOf(node)).join(", ");
  throw new Failure(new InvalidError(`the nodes ${addresses} belong to different clusters`), "refused");
}

/** Adds the node's name to an error that does not come from the daemon. */
function named(name: string, error: unknown): Failure {
  if (!(error instanceof Failure)) return nodeFailure(`${name}: ${messageOf(error)}`, false);
  if (!(error.error instanceof UnavailableError)) return error;
  return new Failure(new UnavailableError(`${name}: ${error.message}`), error.kind, false, error.timing);
}
