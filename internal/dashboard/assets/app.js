// Routing, polling and the controls around the page. The fragment has the form #PAGE?QUERY.

/** @import { Journal, JournalResponse, Page, PageState, Result, Status } from "../types.js" */

import { credentials, poll, refused } from "./api.js";
import { $, byId, render, setText } from "./dom.js";
import { readFilters, search, writeFilters } from "./filters.js";
import { duration, fromInput, visible, withQuery } from "./format.js";
import { clusterPage, doctorPage } from "./health-pages.js";
import { historyPage } from "./history-page.js";
import { keyPage } from "./key-page.js";
import { locksPage } from "./locks-page.js";
import { confirmRelease, dialog } from "./release.js";
import { sharingPage } from "./sharing-page.js";
import { empty } from "./widgets.js";

const liveMs = 1000;
const journalMs = 5000;
const typingMs = 250;
const outdatedMs = 1000;
/** @type {Record<string, Page<unknown>>} */
const pages = { locks: locksPage, key: keyPage, sharing: sharingPage, history: historyPage, doctor: doctorPage, cluster: clusterPage };
const tokenInput = byId("token", HTMLInputElement);

let polling = new AbortController();
let paused = false;
/** @type {Omit<PageState<unknown>, "params">} */
let shown = { live: undefined, stale: false, journal: {} };
/** The request that each part of shown.journal came from. @type {Map<keyof Journal, string | false>} */
const sources = new Map();
let scrollToTimeline = false;

function route() {
  const [, path = "", query] = /^#?([^?]*)(.*)/.exec(location.hash) ?? [];
  const id = Object.hasOwn(pages, path) ? path : "locks";
  return { id, page: pages[id] ?? locksPage, params: new URLSearchParams(query) };
}

/** Replaces the running polls. The page keeps its data until the new ones respond. */
function restart(delayMs = 0) {
  polling.abort();
  polling = new AbortController();
  const { signal } = polling;
  setTimeout(() => {
    if (!signal.aborted) startPolls(signal);
  }, delayMs);
}

/** @param {AbortSignal} signal */
function startPolls(signal) {
  const { id, page, params } = route();
  const draw = () => {
    render($("view"), page.view({ ...shown, params }));
    if (scrollToTimeline && shown.live && shown.journal.holds) {
      scrollToTimeline = false;
      document.getElementById("timeline")?.scrollIntoView();
    }
  };

  /** @param {Result<Status & { data: unknown }>} result */
  const receiveLive = ({ body, error, status }) => {
    $("sign-in").hidden = status !== 401;
    $("filters").hidden = !["locks", "history"].includes(id) || status === 401;
    $("sign-out").hidden = !credentials.get();
    if (body) {
      showStatus(body);
      shown.live = body.loaded ? body.data : undefined;
    } else if (refused(status)) {
      polling.abort();
      showRefusal(error, status);
      return;
    } else {
      showState("Disconnected", "critical", `${error} Retrying.`);
    }
    draw();
  };
  void poll(`${page.endpoint}?${params.toString()}`, { signal, intervalMs: liveMs, once: paused, whileHidden: true }, receiveLive);

  for (const [name, path] of Object.entries(page.journal?.(params) ?? {})) {
    const part = /** @type {keyof Journal} */ (name);
    // The result of an earlier filter stays briefly, so that typing does not flicker.
    const outdated = setTimeout(() => {
      if (signal.aborted || !shown.journal[part] || sources.get(part) === path) return;
      shown.journal[part] = undefined;
      draw();
    }, outdatedMs);
    /** @param {Result<JournalResponse<never>>} result */
    const receive = ({ body, error, status }) => {
      // The live poll reports missing credentials and a lost connection.
      if (status === 401 || status === 403 || (status === 0 && shown.journal[part])) return;
      clearTimeout(outdated);
      shown.journal[part] = body ?? { enabled: true, error, data: null };
      sources.set(part, path);
      draw();
    };
    if (path) void poll(path, { signal, intervalMs: journalMs, once: paused, whileHidden: false }, receive);
  }
}

/** @param {string} state */
function showState(state, tone = "", problem = "", age = "") {
  setText($("state"), state);
  $("state").className = `badge ${tone}`;
  setText($("problem"), problem);
  setText($("age"), age);
  shown.stale = problem !== "";
}

/** @param {Status} status */
function showStatus({ store, client, loaded, age, stale, error }) {
  setText($("store"), client === "anonymous" ? store : `${store}, as ${client}`);
  const sampled = loaded && !paused && age > 3 * liveMs ? `as of ${duration(age)} ago` : "";
  const fallback = loaded ? "Showing the last data, and retrying." : "Retrying.";
  if (error) showState("Store unreachable", "critical", `Cannot read the store: ${visible(error)}. ${fallback}`, sampled);
  else if (stale) showState("Store unreachable", "critical", `The store is not responding. ${fallback}`, sampled);
  else if (!loaded) showState("Loading");
  else if (paused) showState("Paused", "warning");
  else showState("Live", "ok", "", sampled);
}

/** @param {string} error @param {number} status */
function showRefusal(error, status) {
  shown = { live: undefined, stale: false, journal: {} };
  render($("view"));
  if (status !== 401) {
    showState("Refused", "critical", error);
    return;
  }
  showState("Signed out", "", credentials.get() ? error : "");
  setText($("store"), "");
  tokenInput.focus();
}

function navigate() {
  const { id, page, params } = route();
  document.title = `${page.title(params)} · dlm`;
  setText($("title"), page.title(params));
  setText($("notice"), "");
  for (const link of $("pages").querySelectorAll("a")) link.setAttribute("aria-current", link.hash === `#${id}` ? "page" : "false");
  dialog.close();
  writeFilters(id, params);
  shown = { live: undefined, stale: false, journal: {} };
  scrollToTimeline = id === "key" && (params.has("at") || params.has("after"));
  render($("view"), empty("Loading…"));
  restart();
}

addEventListener("hashchange", () => {
  navigate();
  $("title").focus();
});
addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.target instanceof HTMLInputElement || $("filters").hidden) return;
  event.preventDefault();
  search.focus();
});
$("filters").addEventListener("input", ({ target }) => {
  const { id, params } = route();
  history.replaceState(null, "", readFilters(id, params));
  restart(target instanceof HTMLSelectElement ? 0 : typingMs);
});
$("view").addEventListener("click", ({ target }) => {
  if (!(target instanceof HTMLElement)) return;
  if (target.dataset.token) confirmRelease(target.dataset);
  if (target.dataset.page) {
    history.replaceState(null, "", withQuery("#locks", { ...Object.fromEntries(route().params), page: target.dataset.page }));
    restart();
  }
});
$("view").addEventListener("submit", (event) => {
  event.preventDefault();
  location.hash = withQuery("#key", { key: route().params.get("key"), at: fromInput(byId("at", HTMLInputElement).value) });
});
$("pause").addEventListener("click", () => {
  paused = !paused;
  setText($("pause"), paused ? "Resume" : "Pause");
  restart();
});
$("sign-in").addEventListener("submit", (event) => {
  event.preventDefault();
  credentials.set(tokenInput.value.trim());
  tokenInput.value = "";
  navigate();
});
$("sign-out").addEventListener("click", () => {
  credentials.clear();
  navigate();
});

const root = document.documentElement;
root.dataset.theme = localStorage.getItem("dlm-theme") ?? "";
$("theme").addEventListener("click", () => {
  const opposite = matchMedia("(prefers-color-scheme: dark)").matches ? "light" : "dark";
  root.dataset.theme = root.dataset.theme === opposite ? "" : opposite;
  localStorage.setItem("dlm-theme", root.dataset.theme);
});

navigate();
