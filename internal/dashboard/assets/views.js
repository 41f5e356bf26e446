// One function for each page, from the API's data to elements.

import { h } from "./dom.js";
import { clock, count, duration, label, visible } from "./format.js";

const none = "–";
const badge = (text, tone = "") => h("span", { class: `badge ${tone}` }, text);
const muted = (text) => h("span", { class: "muted" }, text);
const note = (text) => h("p", { class: "muted" }, text);
const nowrap = (...children) => h("span", { class: "nowrap" }, children);
const name = (text) => h("span", { class: "name" }, visible(text));
const owner = (value) => h("span", { title: visible(value) }, name(label(value)));
const banner = (text, tone) => h("p", { class: `banner ${tone}` }, text);
const omitted = (shown, total) => total > shown.length && note(`Showing the first ${shown.length} of ${count(total)}.`);
export const empty = (text) => h("div", { class: "card empty" }, text);

function table(id, columns, rows, emptyText) {
  if (rows.length === 0) return empty(emptyText);
  const head = h("tr", {}, columns.map((column) => h("th", { scope: "col" }, column)));
  const body = rows.map((cells) => h("tr", {}, columns.map((_, i) => h("td", {}, cells[i]))));
  return h("div", { class: "card" }, h("table", { id: `${id}-table`, "aria-label": id }, h("thead", {}, head), h("tbody", {}, body)));
}

function stats(values) {
  const card = ([title, value]) => h("div", { class: "card" }, h("dt", {}, title), h("dd", {}, value));
  return h("dl", { class: "stats" }, Object.entries(values).map(card));
}

/** Draws a bar; start and length are fractions of its track. */
function bar(start, length, classes) {
  const style = `margin-left: ${Math.min(start, 0.98) * 100}%; width: ${Math.max(length, 0.02) * 100}%`;
  return h("span", { class: `track ${classes}`, "aria-hidden": true }, h("span", { style }));
}

function lease({ remaining, ttl }) {
  if (remaining <= 0) return muted("not reported");
  const left = remaining / Math.max(ttl, remaining);
  return nowrap(bar(0, left, left < 1 / 3 ? "warning" : "ok"), duration(remaining));
}

function lockRow({ key, limit, holders, oldest, waiters, longestWait }) {
  const href = `#key?${new URLSearchParams({ key })}`;
  return [
    h("a", { href, "data-id": href }, name(key)),
    limit > 1 ? badge(`${holders} of ${limit} permits`) : oldest ? badge(oldest.mode) : none,
    oldest ? [owner(oldest.owner), holders > 1 && muted(` +${count(holders - 1)}`)] : none,
    oldest ? nowrap(duration(oldest.held)) : none,
    oldest ? lease(oldest) : none,
    waiters > 0 ? nowrap(badge(`${count(waiters)} waiting`, "warning"), muted(` ${duration(longestWait)}`)) : muted(none),
  ];
}

function pager({ page, pages }) {
  const button = (text, target) => h("button", { "data-id": text, "data-page": target, "aria-disabled": target === page }, text);
  return h("div", { class: "actions" },
    muted(`Page ${count(page)} of ${count(pages)}`), button("Previous", Math.max(page - 1, 1)), button("Next", Math.min(page + 1, pages)));
}

export function locksPage(data, params) {
  const prefix = params.get("prefix");
  return [
    data.truncated && banner(`Only the first ${count(data.keys)} keys are counted and sorted. Search by prefix for the others.`, "warning"),
    stats({
      "Keys in use": count(data.keys),
      Waiters: count(data.waiters),
      "Longest hold": data.keys > 0 ? duration(data.longestHold) : none,
      "Longest wait": data.waiters > 0 ? duration(data.longestWait) : none,
    }),
    table("locks", ["Key", "Mode", "Holder", "Held for", "Lease left", "Queue"], data.rows.map(lockRow),
      prefix ? ["No key in use begins with ", name(prefix)] : ["No locks are held. Try ", h("code", {}, "dlm run demo -- sleep 60")]),
    data.pages > 1 && pager(data),
  ];
}

function holdersTable({ key, holders, canForce }) {
  const rows = holders.map((holder) => [
    name(holder.owner), h("code", {}, holder.token), badge(holder.mode), nowrap(duration(holder.held)), lease(holder),
    h("button", { class: "critical", "data-id": holder.token, "data-key": key, "data-token": holder.token, "data-owner": holder.owner },
      "Force release…"),
  ]);
  const columns = ["Owner", "Token", "Mode", "Held for", "Lease left", ...(canForce ? ["Action"] : [])];
  return table("holders", columns, rows, "Nobody holds this key.");
}

function timeline({ holders, history, sampledAt }) {
  const grants = [...holders.map((holder) => ({ ...holder, lastSeen: sampledAt })).reverse(), ...history];
  const grantedAt = (grant) => grant.lastSeen - grant.held;
  const start = Math.min(...grants.map(grantedAt));
  const span = Math.max(sampledAt - start, 1);
  const rows = grants.map((grant) => [
    owner(grant.owner), h("code", {}, grant.token), clock(grantedAt(grant)),
    grant.goneBy ? `${clock(grant.lastSeen)} to ${clock(grant.goneBy)}` : badge("holding", "ok"),
    bar((grantedAt(grant) - start) / span, grant.held / span, grant.goneBy ? "wide" : "wide ok"),
  ]);
  return table("timeline", ["Holder", "Token", "Granted", "Ended", "Hold"], rows, "No holder has been seen.");
}

export function keyPage(data) {
  const queue = data.waiters.map((waiter, i) => [i + 1, name(waiter.owner), badge(waiter.mode), duration(waiter.waiting)]);
  return [
    h("h2", {}, "Holders ", data.limit > 1 && badge(`${data.holderCount} of ${data.limit} permits`)),
    holdersTable(data),
    omitted(data.holders, data.holderCount),
    h("h2", {}, "Queue"),
    table("queue", ["Position", "Owner", "Mode", "Waiting for"], queue, "Nobody is waiting."),
    omitted(data.waiters, data.waiterCount),
    h("h2", {}, "Hand-overs"),
    timeline(data),
    note(`Sampled by this server since ${clock(data.sampledSince)}, at most once a second. Holds between two samples are missing.`),
    note("On etcd, ZooKeeper and Consul, hold times include time in the queue, so holds can appear to overlap."),
  ];
}

export function doctorPage(findings) {
  const rows = findings.map(({ severity, check, server, detail, fix }) => [
    badge(severity, severity), nowrap(check), server ? nowrap(server) : none,
    [detail, fix !== "" && h("div", { class: "muted" }, `Fix: ${fix}`)],
  ]);
  return table("findings", ["Severity", "Check", "Server", "Finding"], rows, "This store has no settings to check.");
}

export function clusterPage(data) {
  if (data === null) return empty("This store is not a dlm Raft cluster. The Doctor page covers its servers.");
  const leader = data.members.find((member) => member.leader);
  const rows = data.members.map((member) => [
    name(member.name), name(member.address || none),
    member.leader ? badge("leader", "ok") : badge(member.voter ? "follower" : "non-voter"),
    member.reachable ? count(member.lag) : none,
    member.reachable ? badge("up", "ok") : [badge("unreachable", "critical"), muted(` ${member.error}`)],
  ]);
  return [
    !leader && banner("The cluster has no leader. It cannot grant or renew locks.", "critical"),
    data.grantsPaused > 0 && banner(`Grants are paused for ${duration(data.grantsPaused)} after a restore.`, "warning"),
    stats({
      Leader: leader ? visible(leader.name) : none,
      "Members up": `${data.members.filter((member) => member.reachable).length} of ${data.members.length}`,
      Term: count(data.term),
    }),
    table("members", ["Name", "Peer address", "Role", "Lag (entries)", "State"], rows, "This node has not joined a cluster yet."),
  ];
}
