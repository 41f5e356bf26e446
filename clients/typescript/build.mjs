// Writes dist: CommonJS with the declarations, and the same code as ES modules in dist/esm.

import { execFileSync } from "node:child_process";
import { rmSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import process from "node:process";

const compiler = createRequire(import.meta.url).resolve("typescript/bin/tsc");

function compile(...flags) {
  execFileSync(process.execPath, [compiler, "-p", "tsconfig.build.json", "--noCheck", ...flags], { stdio: "inherit" });
}

/**
 * Writes an ESM entry point. Its declarations refer to those of CommonJS: a class with private fields that is declared twice
 * is two types. The default export is what Node.js gives an importer of CommonJS, for `import dlm from "dlm-client"`.
 */
function writeEntry(name) {
  const entry = (path) => `import * as all from "${path}";\nexport * from "${path}";\nexport default all;\n`;
  writeFileSync(`dist/esm/${name}.mjs`, entry(`./${name}.js`));
  writeFileSync(`dist/esm/${name}.d.mts`, entry(`../${name}.js`));
}

rmSync("dist", { recursive: true, force: true });
compile();
compile("--module", "es2022", "--moduleResolution", "bundler", "--declaration", "false", "--outDir", "dist/esm");
writeFileSync("dist/esm/package.json", '{ "type": "module" }\n');
writeEntry("index");
writeEntry("testing");
