// Tests that need a daemon. TestTypeScript in tests/clients starts one, and names it in DLM_BACKEND.

import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { Client } from "../src";
import { testContract } from "./contract";

testContract(() => new Client());

test("the history learns that a minimum hold is meant to expire", { timeout: 60_000 }, async ({ signal }) => {
  await using client = new Client();
  const key = await client.once("planned", { minHoldMs: 600_000 }, (lock) => lock.key);
  const url = `http://${new URL(process.env.DLM_BACKEND ?? "").host}/dlm.v1.HistoryService/Query`;
  const query = { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify({ key }) };
  // The journal is written in the background.
  while (!/"planned": *true/.test(await (await fetch(url, query)).text())) await setTimeout(50, undefined, { signal });
});
