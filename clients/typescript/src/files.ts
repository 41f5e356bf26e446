import { existsSync, readdirSync, readFileSync, statSync } from "node:fs";
import { isAbsolute, join, normalize, sep } from "node:path";
import { codeOf, InvalidError } from "./errors.js";

export type Env = Readonly<Record<string, string | undefined>>;

/** A file and the parameter or variable that named it. Errors quote the source, since the path may be a secret in the wrong place. */
export interface NamedFile {
  source: string;
  path: string;
}

const maxSecretBytes = 64 << 10;

export function fileError({ source, path }: NamedFile, problem: string): InvalidError {
  const plain = /^\/[a-z0-9_./-]*$|^[\w./-]+\.(crt|key|pem|token|txt)$/.test(path) || existsSync(path);
  return new InvalidError(`${source}: ${plain ? JSON.stringify(path) : "the file"} ${problem}`);
}

/** Expands ~, ~USER, $NAME and ${NAME}, unless a file of the literal name exists. */
export function namedFile(source: string, path: string, env: Env): NamedFile {
  const fail = (problem: string): never => {
    throw new InvalidError(`${source}: ${problem}`);
  };
  if (/-----BEGIN[ +]|LS0tLS1CRUdJTi/.test(path)) fail("the value is PEM text, but the path of a file is needed");
  if (existsSync(path)) return { source, path };
  const expanded = path.replace(
    /^~([^/]*)|\$([A-Za-z_]\w*)|\$\{([^}]*)\}/g,
    (_, user?: string, bare?: string, braced?: string) => {
      if (user === undefined) return env[bare ?? braced ?? ""] || fail("the path names a variable that is not set");
      const home = user ? homeOf(user) : (env.HOME ?? env.USERPROFILE);
      return home && isAbsolute(home) ? home : fail("cannot expand ~; write an absolute path");
    },
  );
  return { source, path: expanded };
}

function homeOf(user: string): string | undefined {
  const accounts = existsSync("/etc/passwd") ? readFileSync("/etc/passwd", "utf8").split("\n") : [];
  return accounts.find((line) => line.startsWith(`${user}:`))?.split(":")[5];
}

/** Reads UTF-8, or UTF-16 with a byte order mark as PowerShell writes it. A directory gives the text of all its files. */
function readText(file: NamedFile, allowDirectory: boolean): string {
  try {
    if (allowDirectory && statSync(file.path).isDirectory()) {
      return readdirSync(file.path)
        .map((name) => readIfPossible(join(file.path, name)))
        .join("\n");
    }
    const data = readFileSync(file.path);
    const mark = data.toString("hex", 0, 2);
    if (mark === "feff") data.subarray(0, data.length & ~1).swap16();
    return data.toString(mark === "feff" || mark === "fffe" ? "utf16le" : "utf8").replace(/^\ufeff/, "");
  } catch (error) {
    throw fileError(file, `cannot be read (${codeOf(error)})`);
  }
}

/** Returns the text of a regular file, or "". */
export function readIfPossible(path: string): string {
  try {
    return statSync(path).isFile() ? readFileSync(path, "utf8") : "";
  } catch {
    return "";
  }
}

/** A pipe would block, and a descriptor's number can be reused for another file. */
function rereadable({ path }: NamedFile): boolean {
  const stats = statSync(path);
  return !/^\/dev\/(stdin$|fd\/)|^\/proc\/.*\/fd\//.test(normalize(path)) && (stats.isFile() || stats.isDirectory());
}

/** Detects a PEM file that is cut off. A parser skips such a block, and would silently lose a CA. */
function hasIncompleteBlock(text: string): boolean {
  const begun = text.match(/-----BEGIN |\n-{1,5}[A-Z]{0,5}$/g) ?? [];
  const ended = text.match(/-----END [A-Z0-9 ]+-----/g) ?? [];
  return begun.length !== ended.length;
}

/**
 * Parses files, and returns a function that parses them again if they have changed. That function returns the last valid
 * value while a file is missing, half-written or invalid, as it can be in the middle of a rotation.
 */
export function reloading<T>(files: NamedFile[], parse: (...texts: string[]) => T, allowDirectory = false): () => T {
  let texts = files.map((file) => readText(file, allowDirectory));
  let value = parse(...texts);
  // The process may change its directory.
  const absolute = files.map((file) => (isAbsolute(file.path) ? file : { ...file, path: process.cwd() + sep + file.path }));
  return () => {
    try {
      const current = absolute.map((file, i) => (rereadable(file) ? readText(file, allowDirectory) : (texts[i] ?? "")));
      const changed = current.filter((text, i) => text !== texts[i]);
      if (changed.length > 0 && !changed.some(hasIncompleteBlock)) [value, texts] = [parse(...current), current];
    } catch {
      // The last valid value stays in use.
    }
    return value;
  };
}

/** Returns the one line of a file, without the whitespace around it. */
export function oneLine(file: NamedFile, text: string): string {
  const line = text.trim();
  if (text.length > maxSecretBytes) throw fileError(file, `is larger than ${maxSecretBytes} bytes`);
  if (line === "") throw fileError(file, "is empty");
  if (line.includes("\0")) throw fileError(file, "contains a NUL byte; save it as UTF-8");
  if (/[\r\n]/.test(line)) throw fileError(file, "has several lines, must have only one");
  return line;
}
