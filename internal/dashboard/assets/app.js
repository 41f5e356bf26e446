// Routing, polling and the controls around the page. The fragment #PAGE?QUERY shows api/PAGE?QUERY.

import { call, credentials } from "./api.js";
import { $, render, setText } from "./dom.js";
import { duration, visible } from "./format.js";
import { confirmRelease } from "./release.js";
import { clusterPage, doctorPage, empty, keyPage, locksPage } from "./views.js";

const pollMs = 1000;
const typingMs = 200;
const pages = {
  locks: { title: "Locks", view: locksPage },
  key: { view: keyPage },
  doctor: { title: "Doctor", view: doctorPage },
  cluster: { title: "Cluster", view: clusterPage },
};

let timer;
let generation = 0; // responses of an earlier generation are dropped
let paused = false;

function route() {
  const [, page, query] = location.hash.match(/^#?([^?]*)(.*)/);
  return { page: Object.hasOwn(pages, page) ? page : "locks", params: new URLSearchParams(query) };
}

function schedule(delay) {
  clearTimeout(timer);
  generation++;
  timer = setTimeout(refresh, delay);
}

async function refresh() {
  const started = generation;
  const { page, params } = route();
  const result = await call(`${page}?${params}`);
  if (started !== generation) return;
  const refused = [400, 401, 403].includes(result.status);
  if (!paused && !refused) schedule(pollMs);
  $("sign-in").hidden = result.status !== 401;
  $("filters").hidden = page !== "locks" || result.status === 401;
  $("sign-out").hidden = !credentials.get();
  if (result.body) showData(result.body, pages[page].view, params);
  else if (refused) showRefusal(result);
  else showState("Disconnected", "critical", `${result.error} Retrying.`);
}

function showState(state, tone = "", problem = "", age = "") {
  setText($("state"), state);
  $("state").className = `badge ${tone}`;
  setText($("problem"), problem);
  setText($("age"), age);
  $("view").classList.toggle("stale", problem !== "");
}

function showData({ store, client, loaded, age, stale, error, data }, view, params) {
  setText($("store"), client === "anonymous" ? store : `${store}, as ${client}`);
  const sampled = loaded && !paused && age > 3 * pollMs ? `as of ${duration(age)} ago` : "";
  const fallback = loaded ? "Showing the last data, and retrying." : "Retrying.";
  if (error) showState("Store unreachable", "critical", `Cannot read the store: ${visible(error)}. ${fallback}`, sampled);
  else if (stale) showState("Store unreachable", "critical", `The store is not responding. ${fallback}`, sampled);
  else if (!loaded) showState("Loading");
  else if (paused) showState("Paused", "warning");
  else showState("Live", "ok", "", sampled);
  render($("view"), loaded ? view(data, params) : empty("Waiting for the store…"));
}

function showRefusal({ error, status }) {
  render($("view"));
  if (status !== 401) {
    showState("Refused", "critical", error);
    return;
  }
  showState("Signed out", "", credentials.get() ? error : "");
  setText($("store"), "");
  $("token").focus();
}

function navigate() {
  const { page, params } = route();
  const title = pages[page].title ?? visible(params.get("key") ?? "");
  document.title = `${title} · dlm`;
  setText($("title"), title);
  setText($("notice"), "");
  for (const link of document.querySelectorAll("nav a")) link.setAttribute("aria-current", link.hash === `#${page}` && "page");
  $("confirm").close();
  $("prefix").value = params.get("prefix") ?? "";
  $("sort").value = params.get("sort") ?? "waiters";
  render($("view"), empty("Loading…"));
  schedule(0);
}

function filter(page, delay = 0) {
  history.replaceState(null, "", `#locks?${new URLSearchParams({ prefix: $("prefix").value, sort: $("sort").value, page })}`);
  schedule(delay);
}

addEventListener("hashchange", () => {
  navigate();
  $("title").focus();
});
addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.target.matches("input") || $("filters").hidden) return;
  event.preventDefault();
  $("prefix").focus();
});
$("prefix").addEventListener("input", () => filter(1, typingMs));
$("sort").addEventListener("change", () => filter(1));
$("view").addEventListener("click", ({ target: { dataset } }) => {
  if (dataset.page) filter(dataset.page);
  if (dataset.token) confirmRelease(dataset);
});
$("pause").addEventListener("click", () => {
  paused = !paused;
  setText($("pause"), paused ? "Resume" : "Pause");
  schedule(0);
});
$("sign-in").addEventListener("submit", (event) => {
  event.preventDefault();
  credentials.set($("token").value.trim());
  $("token").value = "";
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
