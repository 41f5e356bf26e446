// Elements that several pages use.

/** @import { Child, HolderView, Owned, PageState } from "../types.js" */

import { h } from "./dom.js";
import { date, duration, label, timeOfDay, visible, withQuery } from "./format.js";

export const none = "–";
/** @param {string} text */
export const badge = (text, tone = "") => h("span", { class: `badge ${tone}` }, text);
/** @param {Child[]} children */
export const muted = (...children) => h("span", { class: "muted" }, children);
/** @param {Child[]} children */
export const note = (...children) => h("p", { class: "muted" }, children);
/** A second line in a cell. @param {Child[]} children */
export const detail = (...children) => h("div", { class: "detail" }, children);
/** @param {Child[]} children */
export const nowrap = (...children) => h("span", { class: "nowrap" }, children);
/** @param {string} text */
export const code = (text) => h("code", {}, text);
/** @param {string} text */
export const name = (text) => h("span", { class: "name" }, visible(text));
/** Returns an owner without the tags of its role. @param {Owned} who */
export const plainOwner = (who) => who.party?.value ?? who.owner;
/** A holder or a waiter, and its role. The tooltip has the stored value. @param {Owned} who */
export const owner = (who, shown = label(plainOwner(who))) =>
  h("span", { title: visible(who.owner) }, name(shown), who.party && muted(` (${who.party.role})`));
/** @param {Child} text */
export const banner = (text, tone = "") => h("p", { class: `banner ${tone}` }, text);
/** @param {Child} text */
export const empty = (text) => h("div", { class: "card empty" }, text);
/** @param {string} href @param {Child} text */
export const link = (href, text, id = href) => h("a", { href, "data-id": id }, text);
/** @param {string} key */
export const keyLink = (key) => link(withQuery("#key", { key }), name(key));
/** @param {Child} title @param {Child[]} controls */
export const heading = (title, ...controls) => h("div", { class: "heading" }, h("h2", {}, title), controls);

/** @param {number} ms */
export function time(ms) {
  const t = new Date(ms);
  return h("time", { datetime: t.toISOString() }, h("span", {}, date(t)), " ", h("span", {}, timeOfDay(t)));
}

/**
 * On a narrow screen, each row becomes a block whose cells show their data-label.
 * @param {string} id
 * @param {string[]} columns
 * @param {(Child[] | Element)[]} rows cells, or a whole row
 * @param {Child} emptyText
 */
export function table(id, columns, rows, emptyText) {
  if (rows.length === 0) return empty(emptyText);
  const head = h("tr", {}, columns.map((column) => h("th", { scope: "col" }, column)));
  const body = rows.map((row) => (Array.isArray(row) ? h("tr", {}, columns.map((column, i) => h("td", { "data-label": column }, row[i]))) : row));
  return h("div", { class: "card" }, h("table", { id: `${id}-table`, "aria-label": id }, h("thead", {}, head), h("tbody", {}, body)));
}

/** Skips the values that are false. @param {Record<string, Child>} values */
export function stats(values) {
  const cards = Object.entries(values).map(([title, value]) => value !== false && h("div", { class: "card" }, h("dt", {}, title), h("dd", {}, value)));
  return h("dl", { class: "stats" }, cards);
}

/** Draws a bar; start and length are fractions of its track. @param {number} start @param {number} length @param {string} classes */
export function bar(start, length, classes) {
  const style = `margin-left: ${Math.min(start, 0.98) * 100}%; width: ${Math.max(length, 0.02) * 100}%`;
  return h("span", { class: `track ${classes}`, "aria-hidden": true }, h("span", { style }));
}

/** @param {HolderView} holder */
export function lease({ remaining, ttl }) {
  if (remaining <= 0) return muted("not reported");
  const left = remaining / Math.max(ttl, remaining);
  return nowrap(bar(0, left, left < 1 / 3 ? "warning" : "ok"), duration(remaining));
}

/**
 * A part of a page that shows the store. It is grayed out while the store fails.
 * @template T
 * @param {PageState<T>} state
 * @param {(data: T) => Child} view
 */
export function liveSection({ live, stale }, view) {
  return h("section", { class: stale ? "stale" : "" }, live === undefined ? empty("Waiting for the store…") : view(live));
}
