// Formats values as text.

/** @param {number} n */
export const count = (n) => n.toLocaleString("en");

/** @param {number} n @param {string} noun */
export const plural = (n, noun) => `${count(n)} ${noun}${n === 1 ? "" : noun.endsWith("s") ? "es" : "s"}`;

/** @param {number} n */
const twoDigits = (n) => String(Math.floor(n)).padStart(2, "0");

/** @param {number} ms */
export function duration(ms) {
  const s = Math.floor(ms / 1000);
  if (s < 10) return `${(Math.max(ms, 0) / 1000).toFixed(1)}s`;
  if (s < 60) return `${s}s`;
  if (s < 3600) return `${Math.floor(s / 60)}m ${twoDigits(s % 60)}s`;
  if (s < 86400) return `${Math.floor(s / 3600)}h ${twoDigits((s / 60) % 60)}m`;
  return `${Math.floor(s / 86400)}d ${twoDigits((s / 3600) % 24)}h`;
}

/** Is like duration, with milliseconds below a second. @param {number} ms */
export const exactDuration = (ms) => (ms < 1000 ? `${Math.max(ms, 0)}ms` : duration(ms));

/** Returns the date in the browser's zone. @param {Date} t */
export const date = (t) => `${String(t.getFullYear()).padStart(4, "0")}-${twoDigits(t.getMonth() + 1)}-${twoDigits(t.getDate())}`;

/** @param {Date} t */
const clock = (t) => [t.getHours(), t.getMinutes(), t.getSeconds()].map(twoDigits).join(":");

/** Returns the offset at that time, because names of zones are ambiguous. @param {Date} t */
export function zone(t) {
  const minutes = Math.abs(t.getTimezoneOffset());
  if (minutes === 0) return "UTC";
  return `UTC${t.getTimezoneOffset() < 0 ? "+" : "-"}${Math.floor(minutes / 60)}${minutes % 60 ? `:${twoDigits(minutes % 60)}` : ""}`;
}

/** @param {Date} t */
export const timeOfDay = (t) => `${clock(t)} ${zone(t)}`;

/** @param {number} ms */
export const dateTime = (ms) => `${date(new Date(ms))} ${timeOfDay(new Date(ms))}`;

/** Converts a time in a URL to the value of a datetime-local input. @param {string | null} text */
export function toInput(text) {
  const t = new Date(text ?? NaN);
  return Number.isNaN(t.getTime()) ? "" : `${date(t)}T${clock(t)}`;
}

/** Is the inverse of toInput. URLs have UTC, so they mean the same to everyone. @param {string} value */
export function fromInput(value) {
  const t = new Date(value);
  return Number.isNaN(t.getTime()) ? "" : t.toISOString().replace(".000", "");
}

/** Returns PATH?QUERY without the empty parameters. @param {string} path @param {Record<string, string | null>} params */
export function withQuery(path, params) {
  const query = new URLSearchParams();
  for (const [name, value] of Object.entries(params)) if (value) query.set(name, value);
  return query.size > 0 ? `${path}?${query.toString()}` : path;
}

/** Escapes control and formatting characters, which could disguise one key as another. @param {string} text */
export const visible = (text) => text.replace(/[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu, (c) => `\\u{${(c.codePointAt(0) ?? 0).toString(16)}}`);

/** Drops the random part of an owner, which has the form LABEL/RANDOM[@CLIENT]. @param {string} owner */
export const label = (owner) => owner.replace(/\/[A-Z2-7]{26,}(?=(@[\w.-]+)?$)/, "").replace(/@anonymous$/, "") || owner;
