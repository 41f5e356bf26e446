// The controls that filter the lists of locks and holds. The URL holds their state.

import { $, byId, render, setText } from "./dom.js";
import { fromInput, toInput, withQuery, zone } from "./format.js";
import { link, name, note } from "./widgets.js";

export const search = byId("search", HTMLInputElement);
const sort = byId("sort", HTMLSelectElement);
const since = byId("since", HTMLInputElement);
const until = byId("until", HTMLInputElement);
const lost = byId("lost", HTMLInputElement);

/** Sets the controls from the URL. @param {string} page @param {URLSearchParams} params */
export function writeFilters(page, params) {
  search.value = params.get("search") ?? "";
  sort.value = params.get("sort") ?? "waiters";
  since.value = toInput(params.get("since"));
  until.value = toInput(params.get("until"));
  lost.checked = params.get("lost") === "1";
  sort.hidden = page !== "locks";
  $("period").hidden = page !== "history";
  showZones();
  const prefix = params.get("prefix");
  render($("scope"), prefix && note("Only keys that begin with ", name(prefix), ". ", link(`#${page}`, "Show all keys")));
}

/** Returns the fragment for the controls' state. @param {string} page @param {URLSearchParams} params */
export function readFilters(page, params) {
  showZones();
  const own = page === "locks"
    ? { sort: sort.value }
    : { since: fromInput(since.value), until: fromInput(until.value), lost: lost.checked ? "1" : "" };
  return withQuery(`#${page}`, { search: search.value.trim(), prefix: params.get("prefix"), ...own });
}

function showZones() {
  for (const input of [since, until]) setText($(`${input.id}-zone`), zone(new Date(fromInput(input.value) || Date.now())));
}
