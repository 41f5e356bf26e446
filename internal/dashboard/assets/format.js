// Formats values as text.

export const count = (n) => n.toLocaleString("en");

export function duration(ms) {
  const s = Math.floor(ms / 1000);
  const pair = (major, minor, units) => `${Math.floor(major)}${units[0]} ${String(Math.floor(minor)).padStart(2, "0")}${units[1]}`;
  if (s < 10) return `${(Math.max(ms, 0) / 1000).toFixed(1)}s`;
  if (s < 60) return `${s}s`;
  if (s < 3600) return pair(s / 60, s % 60, "ms");
  if (s < 86400) return pair(s / 3600, (s / 60) % 60, "hm");
  return pair(s / 86400, (s / 3600) % 24, "dh");
}

export function clock(ms) {
  const date = new Date(ms);
  return date.toDateString() === new Date().toDateString() ? date.toLocaleTimeString() : date.toLocaleString();
}

/** Escapes control and formatting characters, which could disguise one key as another. */
export const visible = (text) => text.replace(/[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu, (c) => `\\u{${c.codePointAt(0).toString(16)}}`);

/** Drops the random part of an owner, which has the form LABEL/RANDOM[@CLIENT]. */
export const label = (owner) => owner.replace(/\/[A-Z2-7]{26,}(?=(@[\w.-]+)?$)/, "").replace(/@anonymous$/, "") || owner;
