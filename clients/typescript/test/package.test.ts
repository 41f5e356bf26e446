// Tests of the built package, from a project that has it in node_modules. `npm test` builds it first.

import { buildSync } from "esbuild";
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { cpSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";
import { promisify } from "node:util";
import * as dlm from "../src";
import { serve } from "./server";

const root = join(__dirname, "../..");
const project = mkdtempSync(join(tmpdir(), "dlm-"));
after(() => rmSync(project, { recursive: true }));
for (const name of ["package.json", "dist"])
  cpSync(join(root, name), join(project, "node_modules/dlm-client", name), { recursive: true });

function write(name: string, text: string): string {
  writeFileSync(join(project, name), text);
  return join(project, name);
}

async function node(...args: string[]): Promise<string> {
  const { stdout, stderr } = await promisify(execFile)(process.execPath, args, { cwd: project }).catch((error: unknown) =>
    assert.fail(`${String(error)}${(error as { stdout: string }).stdout}`),
  );
  return stdout + stderr;
}

const imports = {
  "named.mjs": 'import { Client } from "dlm-client";',
  "default.mjs": 'import dlm from "dlm-client"; const { Client } = dlm;',
  "require.cjs": 'const { Client } = require("dlm-client");',
};

for (const [name, line] of Object.entries(imports)) {
  test(`${name} takes a lock, unbundled and bundled to either format`, async (t) => {
    const address = await serve(t, createServer(), () => false);
    const source = write(name, `${line} new Client("dlm://${address}").withLock("k", {}, ({ key }) => console.log(key));`);
    assert.equal(await node(source), "k\n");
    for (const [format, outfile] of [
      ["esm", `${source}.mjs`],
      ["cjs", `${source}.cjs`],
    ] as const) {
      const { warnings } = buildSync({ entryPoints: [source], bundle: true, minify: true, platform: "node", format, outfile });
      assert.deepEqual([warnings, await node(outfile)], [[], "k\n"]);
    }
  });
}

test("the test double loads in both formats and in a bundle, and lets the process exit", async () => {
  const program = 'new FakeClient().once("k", { minHoldMs: 600_000 }, ({ key }) => console.log(key));';
  const esm = write("fake.mjs", `import { FakeClient } from "dlm-client/testing"; ${program}`);
  const cjs = write("fake.cjs", `const { FakeClient } = require("dlm-client/testing"); ${program}`);
  const outfile = `${cjs}.mjs`;
  buildSync({ entryPoints: [cjs], bundle: true, platform: "node", format: "esm", outfile });
  for (const file of [esm, cjs, outfile]) assert.equal(await node(file), "k\n");
});

test("instanceof gives the same result for the errors of both builds", async () => {
  const program = `
    import { createRequire } from "node:module";
    import * as esm from "dlm-client";
    const cjs = createRequire(import.meta.url)("dlm-client");
    const names = Object.keys(cjs).filter((name) => name.endsWith("Error")).sort();
    const matches = (from, to) => names.map((a) => names.filter((b) => new from[a]() instanceof to[b]));
    console.log(JSON.stringify([esm.DlmError === cjs.DlmError, matches(esm, cjs), matches(cjs, esm)]));`;
  const types = Object.entries(dlm)
    .filter(([name]) => name.endsWith("Error"))
    .sort(([a], [b]) => (a < b ? -1 : 1));
  const extend = (type: object, base: object): boolean => type === base || Object.prototype.isPrototypeOf.call(base, type);
  const want = types.map(([, type]) => types.filter(([, base]) => extend(type, base)).map(([name]) => name));
  assert.deepEqual(JSON.parse(await node(write("both.mjs", program))), [false, want, want]);
});

test("outcomeOf knows the errors of the other build", async () => {
  const program = `
    import { createRequire } from "node:module";
    import { outcomeOf } from "dlm-client";
    const client = new (createRequire(import.meta.url)("dlm-client/testing").FakeClient)();
    await client.lock("k");
    console.log(await client.withLock("k", { waitMs: 0 }, () => 0).catch(outcomeOf));`;
  assert.equal(await node(write("outcome.mjs", program)), "not run\n");
});

test("instanceof refuses other values, and tells a subclass from its base", () => {
  class Mine extends dlm.InvalidError {}
  const values: unknown[] = [new Mine(), new dlm.InvalidError(), new Error(), { name: "InvalidError" }, null, "text"];
  assert.deepEqual(
    [Mine, dlm.InvalidError].map((type) => values.filter((value) => value instanceof type).length),
    [1, 2],
  );
});

test("an ES module can pass its client to CommonJS, under each module resolution", async () => {
  write("library.cts", 'import { Client } from "dlm-client"; export const use = (client: Client) => client.get("k");');
  const program = `
    import dlm, { Client, type Lock } from "dlm-client";
    import { use } from "./library.cjs";
    import { FakeClient } from "dlm-client/testing";
    await use(new Client());
    await use(new FakeClient());
    const lock: Lock = await new dlm.Client().lock("k");
    // @ts-expect-error The types are not any.
    const token: string = lock.token;`;
  const source = write("program.mts", program);
  const check = (module: string): Promise<string> =>
    node(
      join(root, "node_modules/typescript/bin/tsc"),
      ...`--noEmit --strict --skipLibCheck --target es2022 --module ${module}`.split(" "),
      source,
    );
  assert.deepEqual(await Promise.all(["node16", "preserve"].map(check)), ["", ""]);
});
