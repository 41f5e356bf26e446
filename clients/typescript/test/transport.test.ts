import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { test } from "node:test";
import { readSettings } from "../src/settings.js";
import { HttpTransport } from "../src/transport.js";

test("a holder keeps its last connection for renewals", async (t) => {
  const server = createServer((_, response) => response.end("{}")).listen(0, "127.0.0.1");
  await once(server, "listening");
  const transport = new HttpTransport(readSettings("dlm://a", {}));
  t.after(() => {
    transport.close();
    server.close();
  });
  const target = { ip: "127.0.0.1", port: (server.address() as AddressInfo).port, host: "a" };
  const post = (method: string): Promise<unknown> =>
    transport.post({ target, method: `LockService/${method}`, body: {}, signal: new AbortController().signal });

  await post("Acquire");
  server.maxConnections = 1;
  await post("Acquire");
  transport.held = new Set(["lock"]);
  await assert.rejects(post("Acquire"));
  await post("Extend");
  await post("Release");
});
