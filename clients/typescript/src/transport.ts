import { lookup, resolveSrv } from "node:dns/promises";
import * as http from "node:http";
import * as https from "node:https";
import { isIP, isIPv6, type Socket } from "node:net";
import { connect } from "node:tls";
import { onAbort } from "./async.js";
import { decompress } from "./compression.js";
import { codeOf, messageOf, UnavailableError } from "./errors.js";
import type { Settings } from "./settings.js";
import type { Endpoint } from "./url.js";
import { Failure, type Message, type Response } from "./wire.js";

/** One address of an endpoint. */
export interface Target {
  ip: string;
  port: number;
  /** The name for the Host header and the certificate. */
  host: string;
}

export interface Request {
  target: Target;
  /** The service and method, as in LockService/Get. */
  method: string;
  body: Message;
  signal: AbortSignal;
}

/** All network I/O of a client. */
export interface Transport {
  /** The client sets this to the locks that it holds. */
  held?: ReadonlySet<unknown>;
  resolve(endpoint: Endpoint): Promise<Target[]>;
  /** Rejects with a Failure, also after the signal has aborted. */
  post(request: Request): Promise<Response>;
  closeIdle(target: Target): void;
  close(): void;
}

function hostPort(host: string, port: number): string {
  return `${isIPv6(host) ? `[${host}]` : host}:${port}`;
}

export function addressOf({ ip, port }: Target): string {
  return hostPort(ip, port);
}

/** Leaves out the default port, because some proxies compare the header with their routes as text. */
export function hostHeader({ host, port }: Target, secure: boolean): string {
  return hostPort(host, port).replace(secure ? /:443$/ : /:80$/, "");
}

/**
 * Node's strict parser refuses valid responses, such as those with a folded header or a later HTTP/1.x. It is strict to protect
 * programs that forward messages, and this client forwards none.
 */
const parserOptions = { insecureHTTPParser: true, maxHeaderSize: 64 << 10 };

/** Idle connections are closed before a NAT gateway or a proxy is likely to drop them. */
const agentOptions = { keepAlive: true, timeout: 30_000 };

/** Gives each request a connection of its own, so that a renewal never queues behind a waiter. */
export class HttpTransport implements Transport {
  held: ReadonlySet<unknown> = new Set();
  readonly #settings: Settings;
  /** An agent always reuses its idle connections, so it takes a second one to leave a connection alone. */
  readonly #agents: [http.Agent, http.Agent];

  constructor(settings: Settings) {
    this.#settings = settings;
    const newAgent = (): http.Agent => (settings.tls ? tlsAgent(settings.tls) : new http.Agent(agentOptions));
    this.#agents = [newAgent(), newAgent()];
  }

  async resolve({ host, port }: Endpoint): Promise<Target[]> {
    if (port !== 0) return targetsOf(host, port, host);
    // Certificates must name the configured domain: the SRV targets come from DNS, which is not authenticated.
    const domain = host.slice(host.indexOf("._tcp.") + "._tcp.".length);
    const found = await Promise.all(
      (await resolveSrv(host)).map((record) => targetsOf(record.name, record.port, domain).catch(() => [])),
    );
    return found.flat();
  }

  post({ target, method, body, signal }: Request): Promise<Response> {
    const { tls, path, token } = this.#settings;
    const bearer = token();
    const options: https.RequestOptions = {
      agent: this.#agentFor(target, method),
      ...parserOptions,
      method: "POST",
      host: target.ip,
      port: target.port,
      servername: isIP(target.host) ? "" : target.host,
      path: `${path}/dlm.v1.${method}`,
      headers: {
        host: hostHeader(target, Boolean(tls)),
        "user-agent": "dlm-client-node",
        "accept-encoding": "identity", // without it, a proxy may choose any compression
        "content-type": "application/json",
        ...(bearer ? { authorization: `Bearer ${bearer}` } : {}),
      },
    };
    return new Promise((resolve, reject) => {
      const fail = (error: unknown): void => {
        // Whatever broke an old connection has probably broken the idle ones too.
        if (!signal.aborted && request.reusedSocket) this.closeIdle(target);
        reject(classify(error, request.socket));
      };
      const request = (tls ? https : http).request(options, (response) => {
        const chunks: Buffer[] = [];
        response.on("data", (chunk: Buffer) => chunks.push(chunk)).on("error", fail);
        const head = { status: response.statusCode ?? 0, retryAfter: response.headers["retry-after"] };
        response.on("end", () => {
          try {
            resolve({ ...head, body: decompress(Buffer.concat(chunks), response.headers["content-encoding"]).toString() });
          } catch (error) {
            fail(error);
          }
        });
      });
      request.on("error", fail).end(JSON.stringify(body));
      // The option `signal` would do the same, but adds several listeners to each request.
      const unlink = onAbort(signal, () => request.destroy(new Error("the request was aborted")));
      request.on("close", unlink);
    });
  }

  /** While locks are held, the last idle connection to a node is kept for them, because the node may accept no more. */
  #agentFor(target: Target, method: string): http.Agent {
    const [first, second] = this.#agents;
    const inFirst = idleSockets(first, target).length;
    const inSecond = idleSockets(second, target).length;
    const [fuller, emptier] = inFirst >= inSecond ? [first, second] : [second, first];
    const reserved = this.held.size > 0 && inFirst + inSecond === 1 && !/\/(Extend|Release)$/.test(method);
    return reserved ? emptier : fuller;
  }

  closeIdle(target: Target): void {
    for (const socket of this.#agents.flatMap((agent) => idleSockets(agent, target))) socket.destroy();
  }

  close(): void {
    for (const agent of this.#agents) agent.destroy();
  }
}

function idleSockets(agent: http.Agent, { ip, port }: Target): Socket[] {
  return Object.entries(agent.freeSockets).flatMap(([name, sockets = []]) => (name.startsWith(`${ip}:${port}:`) ? sockets : []));
}

async function targetsOf(name: string, port: number, host: string): Promise<Target[]> {
  return (await lookup(name, { all: true })).map(({ address }) => ({ ip: address, port, host: host.replace(/\.$/, "") }));
}

/** Returns an agent that reads the TLS files for each new connection. It resumes no sessions, which would skip those files. */
function tlsAgent(tls: NonNullable<Settings["tls"]>): https.Agent {
  return Object.assign(new https.Agent(agentOptions), {
    createConnection: ({ host, port, servername }: { host: string; port: number; servername: string }) =>
      connect({ ...tls(servername || host), host, port }).setNoDelay(),
  });
}

function classify(error: unknown, socket: Socket | null): Failure {
  const code = codeOf(error);
  if (socket && "authorizationError" in socket && socket.authorizationError && socket.authorizationError === code) {
    return new Failure(new UnavailableError(`${messageOf(error)}; check the parameters ca and server_name`), "refused");
  }
  if (code === "EPROTO" || code.startsWith("ERR_SSL_")) {
    return new Failure(
      new UnavailableError(`TLS failed; check that the port uses TLS, and the client certificate: ${messageOf(error)}`),
      "refused",
      true,
    );
  }
  if (code === "ECONNRESET" && socket && "authorized" in socket && !socket.authorized) {
    return new Failure(new UnavailableError(`${messageOf(error)}; the node is busy, or at max-connections`), "node", true);
  }
  // This process has no descriptors or ports left, which is not the node's fault.
  const local = ["EMFILE", "ENFILE"].includes(code);
  return new Failure(new UnavailableError(messageOf(error)), local ? "busy" : "node", !local && code !== "ECONNREFUSED");
}
