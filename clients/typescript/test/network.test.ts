// Tests on real sockets and processes. They assert state and order; tests/clients runs real daemons.

import assert from "node:assert/strict";
import { execFile, execFileSync } from "node:child_process";
import dns from "node:dns/promises";
import { once } from "node:events";
import { copyFileSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import * as http from "node:http";
import * as https from "node:https";
import { type AddressInfo, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";
import { TLSSocket } from "node:tls";
import { promisify } from "node:util";
import { Client } from "../src";
import { serve } from "./server";

const dir = mkdtempSync(join(tmpdir(), "dlm-"));
after(() => rmSync(dir, { recursive: true }));

const imports = {
  "esm.mjs": `import { Client } from ${JSON.stringify(require.resolve("../src"))};`,
  "common.cjs": `const { Client } = require(${JSON.stringify(require.resolve("../src"))});`,
};

for (const [name, line] of Object.entries(imports)) {
  test(`${name} lives while it holds a lock, and then exits without closing the client`, { timeout: 60_000 }, async (t) => {
    const seen: string[] = [];
    const silent = await serve(t, http.createServer(), () => true);
    const address = await serve(t, http.createServer({ keepAliveTimeout: 0 }), (method, _, response) => {
      seen.push(method);
      if (method !== "Extend") return false;
      response.writeHead(400).end(JSON.stringify({ details: [{ type: "dlm.v1.Error", debug: { reason: "REASON_LOST" } }] }));
      return true;
    });
    // Only the client's own timer can keep this program alive until the renewal.
    const program = `new Client("dlm://${silent},${address}?timeout=1m")
      .withLock("k", { ttlMs: 3000 }, (lock) => new Promise((end) => (lock.signal.onabort = end)))
      .catch((error) => console.log(error.name));`;
    writeFileSync(join(dir, name), line + program);
    const output = await promisify(execFile)(process.execPath, [join(dir, name)], { timeout: 25_000 });
    assert.deepEqual({ ...output }, { stdout: "LostError\n", stderr: "" });
    assert.deepEqual(seen.slice(0, 3), ["Info", "TryLock", "Extend"]);
  });
}

test("a stale connection and a truncated response are retried", async (t) => {
  const used = new WeakSet();
  const paths = new Set<unknown>();
  let truncated = false;
  const address = await serve(t, http.createServer(), (method, { socket, url }, response) => {
    paths.add(url?.replace(/\/dlm\.v1.*/, ""));
    if (used.has(socket)) return Boolean(socket.resetAndDestroy());
    if (method === "Extend" || method === "Release") used.add(socket);
    if (method !== "TryLock" || truncated) return false;
    response.writeHead(200, { "content-length": 100 }).write("{", () => socket.destroy());
    return (truncated = true);
  });
  await using client = new Client(`dlm://${address}/proxy/`);
  for (let i = 0; i < 3; i++) assert.equal(await client.withLock("k", { waitMs: 0 }, () => i), i);
  assert.deepEqual([...paths], ["/proxy"]);
});

test("a renewal has its own connection while many calls wait", { timeout: 60_000 }, async (t) => {
  const warn = t.mock.method(process, "emitWarning");
  const waiting = new Set<unknown>();
  let renewed: (shared: boolean) => void = () => undefined;
  const renewal = new Promise<boolean>((resolve) => (renewed = resolve));
  let busy = false;
  const address = await serve(t, http.createServer(), (method, { socket }) => {
    if (method === "Extend" && waiting.size >= 32) renewed(waiting.has(socket));
    return busy && method === "TryLock" && Boolean(waiting.add(socket));
  });
  const client = new Client(`dlm://${address}?timeout=1m`);
  const lock = await client.lock("k", { ttlMs: 6000 });
  busy = true;
  const { signal } = new AbortController();
  const waits = Promise.allSettled(Array.from({ length: 100 }, () => client.lock("busy", { signal })));
  assert.deepEqual([await renewal, lock.held], [false, true]);
  await client.close();
  assert.deepEqual(new Set((await waits).map((wait) => wait.status)), new Set(["rejected"]));
  assert.equal(warn.mock.callCount(), 0);
});

test("an SRV name stands for its targets, under the name of its domain", async (t) => {
  const hosts = new Set<unknown>();
  const address = await serve(t, http.createServer(), (_, { headers }) => !hosts.add(headers.host));
  const port = Number(address.split(":")[1]);
  const resolve = t.mock.method(dns, "resolveSrv", () => Promise.resolve([{ name: "127.0.0.1", port }]));
  await using client = new Client("dlm://_dlm._tcp.locks.test.");
  await client.list();
  assert.deepEqual([resolve.mock.calls[0]?.arguments, [...hosts]], [["_dlm._tcp.locks.test."], [`locks.test:${port}`]]);
});

/** Creates a self-signed certificate for a name. */
function certificate(name: string): { cert: Buffer; key: Buffer } {
  const [cert, key] = [join(dir, `${name}.crt`), join(dir, `${name}.key`)];
  const args = `req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=${name} -addext subjectAltName=DNS:${name}`;
  execFileSync("openssl", [...args.split(" "), "-out", cert, "-keyout", key], { stdio: "pipe" });
  return { cert: readFileSync(cert), key: readFileSync(key) };
}

test("a closed handshake says that the node is busy", async (t) => {
  const server = createServer((socket) => socket.once("data", () => socket.destroy()));
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close());
  await using client = new Client(`dlms://127.0.0.1:${(server.address() as AddressInfo).port}?insecure=true`);
  await assert.rejects(client.list(), /UnavailableError.*the node is busy/);
});

test("TLS verifies the server, and follows rotated files", async (t) => {
  const [first, second, alice, bob] = [certificate("node"), certificate("next"), certificate("alice"), certificate("bob")];
  const server = https.createServer({ ...first, ca: [alice.cert, bob.cert], requestCert: true });
  let caller = "";
  const address = await serve(t, server, (_, { socket, headers }, response) => {
    assert.ok(socket instanceof TLSSocket);
    caller = `${String(socket.getPeerCertificate().subject.CN)} ${headers.authorization ?? ""}`;
    response.setHeader("connection", "close");
    return false;
  });
  const install = (from: string, to: string): void => copyFileSync(join(dir, from), join(dir, to));
  install("alice.crt", "my.crt");
  install("alice.key", "my.key");
  writeFileSync(join(dir, "ca.crt"), `\ufeff${first.cert.toString().replaceAll("\n", "\r\n")}`);
  writeFileSync(join(dir, "my.token"), "one\n");
  const url = `dlms://${address}?cert=${dir}/my.crt&key=${dir}/my.key&token_file=${dir}/my.token`;
  const callerOf = (client: Client): Promise<string> => client.list().then(() => caller);

  await assert.rejects(new Client(`${url}&server_name=node`).list(), /UnavailableError.*self.signed.*parameters ca/);
  await assert.rejects(new Client(`${url}&ca=${dir}/ca.crt`).list(), /UnavailableError.*127.0.0.1 is not in the cert/);
  assert.equal(await callerOf(new Client(`${url}&insecure=true`)), "alice Bearer one");
  assert.equal(await callerOf(new Client(`${url}&ca=${dir}&server_name=node`)), "alice Bearer one");

  await using client = new Client(`${url}&ca=${dir}/ca.crt&server_name=node`);
  assert.equal(await callerOf(client), "alice Bearer one");
  install("bob.crt", "my.crt");
  writeFileSync(join(dir, "my.token"), "two\n");
  assert.equal(await callerOf(client), "alice Bearer two");
  install("bob.key", "my.key");
  assert.equal(await callerOf(client), "bob Bearer two");
  writeFileSync(join(dir, "ca.crt"), second.cert);
  await assert.rejects(client.list(), /self.signed/);
});
