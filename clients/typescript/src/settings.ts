import { hostname } from "node:os";
import { InvalidError } from "./errors.js";
import { type Env, namedFile, oneLine, reloading } from "./files.js";
import { type TlsSource, tlsSource } from "./tls.js";
import { type Endpoint, type ParsedUrl, parseUrl } from "./url.js";

/** What the URL and the environment say. Secrets are behind functions, so that inspecting it shows none. */
export interface Settings {
  endpoints: Endpoint[];
  path: string;
  /** How long a node may take before the client tries another. */
  timeoutMs: number;
  /** Is added to the daemon's fencing tokens. */
  tokenOffset: bigint;
  ttlMs: number;
  waitMs: number;
  label: string;
  token: () => string;
  tls: TlsSource | undefined;
}

export const defaultTtlMs = 30_000;

export function readSettings(text: string | undefined, env: Env): Settings {
  const url = parseUrl(text || env.DLM_BACKEND || backendFile(env));
  const timeoutMs = parseDuration(url.params.get("timeout") ?? "2s");
  if (!(timeoutMs >= 100 && timeoutMs <= 60_000))
    throw new InvalidError("parameter timeout must be a duration between 100ms and 1m");
  return {
    endpoints: url.endpoints,
    path: url.path,
    timeoutMs,
    tokenOffset: parseTokenOffset(url.params.get("token_offset") ?? "0"),
    ttlMs: durationVariable(env, "DLM_TTL") ?? defaultTtlMs,
    waitMs: durationVariable(env, "DLM_WAIT") ?? Infinity,
    label: processLabel(),
    token: tokenSource(url, env),
    tls: tlsSource(url, env),
  };
}

/** Returns HOST:PID, as the Go package does. A host name that would make it an invalid label is left out. */
export function processLabel(host = hostname()): string {
  const label = `${host}:${process.pid}`;
  return /^[!-~]{1,128}$/.test(label) ? label : `pid:${process.pid}`;
}

const maxTokenOffset = 9_000_000_000_000_000n;

function parseTokenOffset(text: string): bigint {
  if (!/^\d{1,16}$/.test(text) || BigInt(text) > maxTokenOffset)
    throw new InvalidError(`parameter token_offset must be a whole number from 0 to ${maxTokenOffset}`);
  return BigInt(text);
}

function backendFile(env: Env): string {
  if (!env.DLM_BACKEND_FILE)
    throw new InvalidError("no URL: pass one such as dlm://localhost, or set DLM_BACKEND or DLM_BACKEND_FILE");
  const file = namedFile("DLM_BACKEND_FILE", env.DLM_BACKEND_FILE, env);
  return reloading([file], (text) => oneLine(file, text))();
}

function tokenSource({ password, params }: ParsedUrl, env: Env): () => string {
  const given = [password, params.get("token"), params.get("token_file")].filter((value) => value !== undefined);
  if (given.length > 1) throw new InvalidError("the URL gives the token twice; keep one of token, token_file and :TOKEN@");
  const fromFile = (source: string, path: string): (() => string) => {
    const file = namedFile(source, path, env);
    return reloading([file], (text) => checkToken(oneLine(file, text)));
  };
  if (params.has("token_file")) return fromFile("parameter token_file", params.get("token_file") ?? "");
  const path = env.DLM_AUTH_TOKEN_FILE?.trim();
  if (given.length === 0 && !env.DLM_AUTH_TOKEN && path) return fromFile("DLM_AUTH_TOKEN_FILE", path);
  const token = checkToken(given[0] ?? env.DLM_AUTH_TOKEN ?? "");
  return () => token;
}

function checkToken(token: string): string {
  if (/[^!-~]/.test(token)) throw new InvalidError("the token must be printable ASCII without spaces");
  return token;
}

const unitsMs: Record<string, number> = { ns: 1e-6, us: 1e-3, µs: 1e-3, μs: 1e-3, ms: 1, s: 1e3, m: 6e4, h: 36e5, d: 864e5 };

/** Returns the milliseconds in a duration such as 1h30m, or NaN. */
function parseDuration(text: string): number {
  let total = 0;
  const rest = text
    .trim()
    .replace(/^\+/, "")
    .replace(/(\d+\.?\d*|\.\d+)([nuµμm]?s|[mhd])/gy, (_, count: string, unit: string) => {
      total += Number(count) * (unitsMs[unit] ?? NaN);
      return "";
    });
  return rest === "" ? total : NaN;
}

function durationVariable(env: Env, name: string): number | undefined {
  const text = env[name];
  if (!text) return undefined;
  const ms = parseDuration(/^[\d.]+$/.test(text.trim()) ? `${text.trim()}s` : text);
  if (!(ms > 0))
    throw new InvalidError(
      `${name} is ${JSON.stringify(text)}, must be a positive number of seconds or a duration such as 500ms or 10m`,
    );
  return ms;
}
