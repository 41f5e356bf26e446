// A daemon on a real socket, on which every key is free.

import { once } from "node:events";
import type * as http from "node:http";
import type { AddressInfo } from "node:net";
import { json } from "node:stream/consumers";
import type { TestContext } from "node:test";
import type { Message } from "../src/wire";
import { healthy } from "./fake";

/** Serves as a healthy daemon, unless `intercept` returns true. Returns HOST:PORT. */
export async function serve(
  t: TestContext,
  server: http.Server,
  intercept: (method: string, request: http.IncomingMessage, response: http.ServerResponse) => boolean,
): Promise<string> {
  server.on("request", (request: http.IncomingMessage, response: http.ServerResponse) => {
    const method = request.url?.replace(/.*\//, "") ?? "";
    if (intercept(method, request, response)) return;
    json(request).then(
      (body) => response.end(JSON.stringify(healthy({ at: 0, host: "a", method, body: body as Message }).body)),
      () => response.destroy(),
    );
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  return `127.0.0.1:${(server.address() as AddressInfo).port}`;
}
