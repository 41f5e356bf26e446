import { isIPv6 } from "node:net";
import { posix } from "node:path";
import { InvalidError } from "./errors.js";

/** A host of the URL. An SRV name has port 0. */
export interface Endpoint {
  host: string;
  port: number;
}

export interface ParsedUrl {
  secure: boolean;
  endpoints: Endpoint[];
  /** The path of a reverse proxy, percent-encoded and without a final slash. */
  path: string;
  /** The token in front of the hosts, as in dlm://:TOKEN@host. */
  password: string | undefined;
  params: Map<string, string>;
}

const defaultPort = 7420;
const parameters = ["token", "token_file", "timeout", "token_offset", "ca", "cert", "key", "server_name", "insecure"];

// No message quotes the URL: after a misplaced separator, any part of it can be a secret.
function fail(problem: string): never {
  throw new InvalidError(`invalid URL: ${problem}`);
}

/** Parses a dlm:// or dlms:// URL by the rules of the dlm command. */
export function parseUrl(text: string): ParsedUrl {
  const match = /^(dlms?):\/\/(?:([^/?#]*)@)?([^/?#]*)([^?#]*)(?:\?([^#]*))?(?:#(.*))?$/is.exec(unquote(text));
  if (!match) fail("write dlm://HOST[:PORT],... or, for TLS, dlms://HOST[:PORT],...");
  const [, scheme = "", userinfo = "", hosts = "", rawPath = "", query = "", fragment] = match;
  if (fragment) fail("it contains #; write %23 instead");
  if (/[^ -~\x80-\uffff]/.test(rawPath + query) || /[^\w.:~!$&'()*+,;=%@-]/.test(userinfo))
    fail("percent-encode special characters");
  if (/^[^:]/.test(userinfo)) fail("the daemon has no user names; set DLM_AUTH_TOKEN or token_file");
  if (/[&;]\w*(password|token)=/.test(rawPath) || /[?, ]\w*(password|token)=/.test(query)) {
    fail("write ? before the first parameter and & between parameters");
  }
  const path = decode(rawPath);
  if (/[^/]/.test(path) && (rawPath + query.replace(/(^|&)token=[^&]*/, "")).includes("@")) {
    fail("it has an @ after the host; in a token write %2F for / and %3F for ?, and elsewhere %40 for @");
  }
  if (/[,&]/.test(path)) fail("write the path once, after all hosts and before the parameters, as in dlm://a,b/dlm?timeout=5s");
  return {
    secure: scheme.toLowerCase() === "dlms",
    endpoints: hosts.split(",").map((host) => parseEndpoint(host.trim())),
    path: posix.join("/", path).replace(/\/$/, "").split("/").map(encodeURIComponent).join("/"),
    password: userinfo ? decode(userinfo.slice(1)) : undefined,
    params: parseQuery(query),
  };
}

/** Removes the whitespace and quotes that environment files and copying leave around a URL. */
function unquote(text: string): string {
  const trimmed = text.replace(/^[\s\x85\u200b]+|[\s\x85\u200b]+$/g, "");
  const quoted = trimmed.length > 1 && ['""', "''", "``", "“”", "‘’"].includes(trimmed.charAt(0) + trimmed.slice(-1));
  return quoted ? unquote(trimmed.slice(1, -1)) : trimmed;
}

function decode(text: string): string {
  try {
    return decodeURIComponent(text);
  } catch {
    return fail("malformed percent-encoding; write %25 for %");
  }
}

function parseEndpoint(text: string): Endpoint {
  if (text === "" || text.startsWith(":")) fail("a host is missing, as in dlm://localhost");
  if (text.startsWith("_")) {
    if (!/^[\w.-]+\._tcp\.[\w.-]+$/.test(text)) fail("an SRV name has the form _dlm._tcp.example.com, without a port");
    return { host: text, port: 0 };
  }
  const [, bracketed, name, digits] = /^(?:\[(.+)\]|([\w.~\x80-\uffff-]+))(?::(\d*))?$/.exec(text) ?? [];
  const host = name ?? decode(bracketed ?? "");
  const port = digits ? Number(digits) : defaultPort;
  if ((!name && !isIPv6(host)) || port < 1 || port > 65535)
    fail("a host must be HOST or HOST:PORT, with an IPv6 address in [brackets]");
  return { host, port };
}

function parseQuery(query: string): Map<string, string> {
  if (query.includes(";")) fail("malformed parameters; write & between them, and %3B for ;");
  const params = new Map<string, string>();
  for (const pair of query.replaceAll("+", " ").split("&").filter(Boolean)) {
    const [name = "", ...value] = pair.split("=").map(decode);
    if (!parameters.includes(name)) {
      const shown = /^[a-z_-]{1,16}$/i.test(name) && value.length > 0 && !query.includes("@") ? ` "${name}"` : "";
      fail(`unknown parameter${shown}, must be one of: ${parameters.join(", ")}`);
    }
    if (params.has(name)) fail(`parameter ${name} is given more than once`);
    params.set(name, value.join("="));
  }
  return params;
}
