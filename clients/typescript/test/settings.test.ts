import assert from "node:assert/strict";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";
import { rootCertificates } from "node:tls";
import { inspect } from "node:util";
import { Client, InvalidError } from "../src";
import { readSettings } from "../src/settings";

const dir = mkdtempSync(join(tmpdir(), "dlm-"));
after(() => rmSync(dir, { recursive: true }));

function file(name: string, content: string | Buffer): string {
  writeFileSync(join(dir, name), content);
  return join(dir, name);
}

test("URLs are read as the command reads them", () => {
  const urls = {
    "dlm://a,b:1, [::1],[::2]:2,c:": "a:7420 b:1 ::1:7420 ::2:2 c:7420  2000",
    '\ufeff "DLM://a/" \r\n': "a:7420  2000",
    "“dlm://a//x/../dlm%20x/?timeout=1m”": "a:7420 /dlm%20x 60000",
    "dlm://_dlm._tcp.example.com?timeout=1s500ms&ca=": "_dlm._tcp.example.com:0  1500",
  };
  for (const [url, want] of Object.entries(urls)) {
    const { endpoints, path, timeoutMs } = readSettings(url, {});
    assert.equal([...endpoints.map(({ host, port }) => `${host}:${port}`), path, timeoutMs].join(" "), want);
  }
});

test("wrong URLs are refused with the cause, and without the secret", () => {
  const urls = {
    "a:7420": /write dlm:/,
    "http://a?token=S3CRET": /write dlm:/,
    "dlm://": /host is missing/,
    "dlm://a,,b": /host is missing/,
    "dlm://::1": /host is missing/,
    "dlm://fe80::1": /brackets/,
    "dlm://a:0": /HOST:PORT/,
    "dlm://a:65536": /HOST:PORT/,
    "dlm://a&token=S3CRET": /HOST:PORT/,
    "dlm://_dlm._tcp.example.com:1": /SRV/,
    "dlm://S3CRET@a": /no user names/,
    "dlm://:12/S3CRET@a": /@ after the host/,
    "dlm://a/x,b/x": /path once/,
    "dlm://a/x&token=S3CRET": /write \? before/,
    "dlm://a?timeout=1s?token=S3CRET": /write \? before/,
    "dlm://a?token=S3CRET#x": /%23/,
    "dlm://a?token=S3CRET%": /%25/,
    "dlm://a?token=S3CRET;x": /%3B/,
    "dlm://a?token=S3CRET+x": /without spaces/,
    "dlm://a?token=x&S3CRET": /unknown parameter,/,
    "dlm://a?prefix=x": /unknown parameter "prefix"/,
    "dlm://a?token=S3CRET&token=S3CRET": /more than once/,
    "dlm://:S3CRET@a?token=S3CRET": /twice/,
    "dlm://a?token=S3CRET&token_file=x": /twice/,
    "dlm://a?token_file=S3CRET": /token_file: the file cannot be read \(ENOENT\)/,
    "dlm://a?token_file=/no/such.token": /"\/no\/such.token" cannot be read/,
    "dlm://a?token_file=$S3CRET/x": /not set/,
    "dlm://a?timeout=2": /timeout/,
    "dlm://a?timeout=99ms": /timeout/,
    "dlm://a?timeout=61s": /timeout/,
    "dlm://a?ca=x": /needs TLS/,
    "dlms://a?insecure=yes": /true or false/,
    "dlms://a?insecure=true&ca=x": /cannot be combined/,
    "dlms://a?cert=x": /together/,
    "dlms://a?cert=x&key=-----BEGIN+S3CRET": /PEM text/,
    [`dlms://a?ca=${file("text", "S3CRET")}`]: /no PEM certificate/,
    [`dlms://a?cert=${dir}/text&key=${dir}/text`]: /PEM certificate and its key/,
  };
  for (const [url, message] of Object.entries(urls)) {
    const matches = (error: unknown): boolean =>
      error instanceof InvalidError && message.test(error.message) && !inspect(error).includes("S3CRET");
    assert.throws(() => readSettings(url, {}), matches, url);
  }
});

test("inspecting a client shows no secret", () => {
  const url = "dlm://a?token=S3CRET";
  assert.doesNotMatch(inspect([new Client(url), readSettings(url, {})], { showHidden: true, depth: null }), /S3CRET/);
});

test("the URL and the variables apply in the command's order", () => {
  const env = { HOME: dir, D: dir, DLM_AUTH_TOKEN: "env", DLM_AUTH_TOKEN_FILE: file("t", "file\n") };
  const tokens = { "dlm://:u%2Fx@a": "u/x", "dlm://a?token=p==": "p==", "dlm://a?token=": "", "dlm://a": "env" };
  for (const [url, want] of Object.entries(tokens)) assert.equal(readSettings(url, env).token(), want);
  for (const path of ["~/t", "$D/t", "${D}/t"]) assert.equal(readSettings(`dlm://a?token_file=${path}`, env).token(), "file");
  assert.equal(readSettings("dlm://a", { ...env, DLM_AUTH_TOKEN: "" }).token(), "file");

  const backends = { DLM_BACKEND: "dlm://env", DLM_BACKEND_FILE: file("url", "dlm://file\r\n") };
  const host = (url?: string, more = {}): unknown => readSettings(url, { ...backends, ...more }).endpoints[0]?.host;
  assert.deepEqual([host("dlm://arg"), host(), host(undefined, { DLM_BACKEND: "" })], ["arg", "env", "file"]);
  assert.throws(() => readSettings(undefined, {}), /DLM_BACKEND/);

  const { ttlMs, waitMs } = readSettings("dlm://a", { DLM_TTL: " 1.5 ", DLM_WAIT: "1d1h" });
  assert.deepEqual([ttlMs, waitMs], [1500, 25 * 3600_000]);
  for (const DLM_WAIT of ["0", "-1s", "soon", "1 s"]) assert.throws(() => readSettings("dlm://a", { DLM_WAIT }), /DLM_WAIT/);
});

test("token files are read as editors save them", () => {
  const utf16 = (): Buffer => Buffer.from("\ufefftoken\r\n", "utf16le");
  const read = (content: string | Buffer): string => readSettings(`dlm://a?token_file=${file("t", content)}`, {}).token();
  for (const content of ["token", "token\n", "\ufefftoken\r\n", "\n token\t\n\n", utf16(), utf16().swap16()])
    assert.equal(read(content), "token");
  const wrong = {
    "\n": /empty/,
    "a\nb": /several lines/,
    "a\0b\0": /NUL/,
    "a b": /without spaces/,
    ["x".repeat(70_000)]: /larger/,
  };
  for (const [content, message] of Object.entries(wrong)) assert.throws(() => read(content), message);
});

test("a token file is read again, and its last valid contents stay in use", () => {
  const { token } = readSettings(`dlm://a?token_file=${file("rotated", "one")}`, {});
  for (const [content, want] of [
    ["two", "two"],
    ["", "two"],
    ["a\nb", "two"],
    ["six", "six"],
  ] as const) {
    file("rotated", content);
    assert.equal(token(), want);
  }
  rmSync(join(dir, "rotated"));
  assert.equal(token(), "six");
});

test("a half-written CA bundle is not used", () => {
  const [first = "", second = ""] = rootCertificates;
  for (const length of [3, 20, 200, -10]) {
    const { tls } = readSettings(`dlms://a?ca=${file("bundle", `${first}\n${second}`)}`, {});
    const whole = tls?.("a").secureContext;
    file("bundle", `${first}\n${second.slice(0, length)}`);
    assert.equal(tls?.("a").secureContext, whole);
    file("bundle", first);
    assert.notEqual(tls?.("a").secureContext, whole);
  }
});
