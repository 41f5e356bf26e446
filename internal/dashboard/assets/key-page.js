// One key: its holders, its queue and its timeline.

/** @import { HistoryView, HolderView, KeyView, Page, PageState } from "../types.js" */

import { timelineChart } from "./charts.js";
import { h } from "./dom.js";
import { count, date, duration, toInput, visible, withQuery, zone } from "./format.js";
import { describeGap, fromJournal, holderName, holdsTable, incomplete, noJournal, olderLinks, outcomeName } from "./holds.js";
import { badge, bar, code, detail, heading, lease, link, liveSection, name, none, note, nowrap, owner, plainOwner, table, time } from "./widgets.js";

/** @param {unknown[]} shown @param {number} total */
const omitted = (shown, total) => total > shown.length && note(`Showing the first ${shown.length} of ${count(total)}.`);

/** @param {string} mode */
const modeBadge = (mode) => (mode ? badge(mode) : none);

/** @param {KeyView} data */
function holdersTable({ key, holders, canForce }) {
  const rows = holders.map((holder) => [
    owner(holder, plainOwner(holder)), code(holder.token), modeBadge(holder.mode), nowrap(duration(holder.held)), lease(holder),
    h("button", { class: "critical", "data-id": holder.token, "data-key": key, "data-token": holder.token, "data-owner": plainOwner(holder) },
      "Force release…"),
  ]);
  const columns = ["Owner", "Token", "Mode", "Held for", "Lease left", ...(canForce ? ["Action"] : [])];
  return table("holders", columns, rows, "Nobody holds this key.");
}

/** @param {KeyView} data */
function standbysTable({ standbys = [], standbyCount = 0 }) {
  const rows = standbys.map((standby) => [name(plainOwner(standby)), duration(standby.waiting)]);
  return rows.length > 0 && [heading("Standbys"), table("standbys", ["Owner", "Waiting for"], rows, ""), omitted(standbys, standbyCount)];
}

/** @param {KeyView} data */
function present(data) {
  const queue = data.waiters.map((waiter, i) => [owner(waiter, plainOwner(waiter)), count(i + 1), modeBadge(waiter.mode), duration(waiter.waiting)]);
  return [
    heading("Holders", data.limit > 1 && badge(`${data.holderCount} of ${data.limit} permits`)),
    holdersTable(data),
    omitted(data.holders, data.holderCount),
    heading("Queue"),
    table("queue", ["Owner", "Position", "Mode", "Waiting for"], queue, "Nobody is waiting."),
    omitted(data.waiters, data.waiterCount),
    standbysTable(data),
  ];
}

/** @param {KeyView} data */
function sampledTimeline({ holders, history, sampledAt, sampledSince }) {
  const grants = [...holders.map((holder) => ({ ...holder, lastSeen: sampledAt, goneBy: 0 })).reverse(), ...history];
  /** @param {HolderView & { lastSeen: number }} grant */
  const grantedAt = (grant) => grant.lastSeen - grant.held;
  const start = Math.min(...grants.map(grantedAt));
  const span = Math.max(sampledAt - start, 1);
  const rows = grants.map((grant) => [
    owner(grant), code(grant.token), time(grantedAt(grant)),
    grant.goneBy ? [time(grant.goneBy), detail(`or up to ${duration(grant.goneBy - grant.lastSeen)} earlier`)] : badge("holding", "ok"),
    bar((grantedAt(grant) - start) / span, grant.held / span, grant.goneBy ? "wide" : "wide ok"),
  ]);
  return [
    heading("Sampled hand-overs"),
    table("samples", ["Holder", "Token", "Granted", "Ended", "Hold"], rows, "No holder has been seen."),
    note("Sampled by this server since ", time(sampledSince), ", at most once a second. Holds between two samples are missing. ",
      "On etcd, ZooKeeper and Consul, hold times include time in the queue, so holds can appear to overlap."),
  ];
}

/** Reports whether the samples add anything to the journal. @param {PageState<KeyView>} state */
function needsSamples({ live, journal: { holds: response }, params }) {
  if (!response?.data) return response !== undefined;
  const { complete, holds, readAt } = response.data;
  if (complete || params.has("at") || params.has("after")) return false;
  return live?.history.some((grant) => grant.goneBy < readAt && !holds.some((hold) => hold.token === grant.token));
}

/**
 * Says who held the key at a time. Without seconds, the server takes that as the whole minute.
 * A missing record never proves that the key was free.
 * @param {HistoryView} data
 * @param {number} at
 */
function answer({ holds, gaps, next, complete, readAt }, at) {
  if (at > readAt) return h("p", { id: "answer", class: "banner" }, time(at), " is in the future.");
  const holders = holds.map((hold, i) => [i > 0 && ", ", owner(hold, holderName(hold)), ` (token ${hold.token}, ${outcomeName(hold)})`]);
  return h("p", { id: "answer", class: `banner ${gaps.length > 0 ? "warning" : ""}` },
    at % 60_000 === 0 ? "In the minute from " : "At ", time(at), holds.length > 0 ? [" the key was held by ", holders, next && " and others", "."]
      : gaps.length > 0 ? " the holder is unknown." : [" no hold is recorded.", !complete && ` ${incomplete}`],
    gaps.map((gap) => [" ", describeGap(gap)]));
}

/** @param {URLSearchParams} params */
function jumpForm(params) {
  const at = params.get("at");
  // The default must not change while the user types.
  const value = toInput(at) || `${date(new Date())}T00:00:00`;
  return h("form", { id: "jump", class: "controls" },
    at !== null && link(withQuery("#key", { key: params.get("key") }), "Back to now"),
    h("label", {}, `Time (${zone(new Date(value))})`,
      h("input", { id: "at", type: "datetime-local", step: 1, required: true, value })),
    h("button", {}, "Go"));
}

/** @param {PageState<KeyView>} state */
function timeline({ journal, params }) {
  if (!journal.holds) return null;
  if (!journal.holds.enabled) return [heading("Timeline"), note(noJournal())];
  const at = Date.parse(params.get("at") ?? "");
  return [
    heading("Timeline", jumpForm(params)),
    fromJournal(journal.holds, (data) => [
      !Number.isNaN(at) && fromJournal(journal.instant, (instant) => answer(instant, at)),
      timelineChart(data, params.has("after") ? NaN : at),
      holdsTable("timeline", data, { keys: false, emptyText: `No hold of this key is recorded${params.has("at") ? " up to that time" : ""}.` }),
      olderLinks("#key", params, data),
      !data.complete && note(incomplete),
    ]),
  ];
}

/** @type {Page<KeyView>} */
export const keyPage = {
  title: (params) => visible(params.get("key") ?? ""),
  endpoint: "key",
  journal(params) {
    const [key, at] = [params.get("key"), params.get("at")];
    return {
      holds: !!key && withQuery("history", { key, until: at, after: params.get("after") }),
      instant: !!key && !!at && withQuery("history", { key, since: at, until: at }),
    };
  },
  view: (state) => [
    liveSection(state, present),
    h("section", { id: "timeline" }, timeline(state)),
    state.live && needsSamples(state) && liveSection(state, sampledTimeline),
  ],
};
