// The forms of HTTP that a proxy may send or expect.

import assert from "node:assert/strict";
import * as http from "node:http";
import { test, type TestContext } from "node:test";
import { brotliCompressSync, deflateRawSync, deflateSync, gzipSync } from "node:zlib";
import { Client } from "../src";
import { decompress } from "../src/compression";
import { hostHeader } from "../src/transport";
import { serve } from "./server";

const body = Buffer.from(JSON.stringify({ locks: [{ key: "k" }] }));

function response(head: string, content: Buffer = body): Buffer {
  return Buffer.concat([Buffer.from(`${head}\r\nContent-Length: ${content.length}\r\n\r\n`, "latin1"), content]);
}

function encoded(coding: string, content: Buffer): Buffer {
  return response(`HTTP/1.1 200 OK\r\nContent-Encoding: ${coding}`, content);
}

/** Lists the keys on a daemon that sends these responses in turn. */
async function list(t: TestContext, ...responses: Buffer[]): Promise<string[]> {
  const address = await serve(t, http.createServer(), (method, { socket, headers }) => {
    assert.deepEqual([headers["user-agent"], headers["accept-encoding"]], ["dlm-client-node", "identity"]);
    return method === "List" && Boolean(socket.end(responses.shift() ?? ""));
  });
  await using client = new Client(`dlm://${address}`);
  return (await client.list()).map((info) => info.key);
}

const validForms = {
  gzip: encoded("gzip", gzipSync(body)),
  "x-gzip": encoded("X-GZip", gzipSync(body)),
  deflate: encoded("deflate", deflateSync(body)),
  "raw deflate": encoded("deflate", deflateRawSync(body)),
  Brotli: encoded("br", brotliCompressSync(body)),
  "two codings": encoded("deflate, gzip", gzipSync(deflateSync(body))),
  "a folded header": response("HTTP/1.1 200 OK\r\nVia: a,\r\n\tb"),
  "a long header": response(`HTTP/1.1 200 OK\r\nSet-Cookie: ${"a".repeat(30_000)}`),
  "HTTP/1.2": response("HTTP/1.2 200 OK"),
  "bare line feeds": response("HTTP/1.1 200 OK\nVia: a"),
  "100 Continue": response("HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK"),
};

for (const [name, bytes] of Object.entries(validForms)) {
  test(`a response with ${name} is read`, async (t) => assert.deepEqual(await list(t, bytes), ["k"]));
}

test("a response that cannot be decompressed is retried, and its error names the coding", async (t) => {
  assert.deepEqual(await list(t, encoded("gzip", body), validForms.gzip), ["k"]);
  assert.throws(() => decompress(body, "zstd"), /Content-Encoding "zstd"/);
});

test("the Host header has no default port", () => {
  const header = (host: string, port: number, secure: boolean): string => hostHeader({ ip: "127.0.0.1", host, port }, secure);
  assert.deepEqual([header("a", 80, false), header("a", 443, true), header("::80", 80, false)], ["a", "a", "[::80]"]);
  assert.deepEqual([header("a", 80, true), header("a", 443, false), header("a", 8080, false)], ["a:80", "a:443", "a:8080"]);
});
