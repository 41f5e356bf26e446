// The list of keys in use.

/** @import { HistoryView, Journal, ListView, Page, RowView } from "../types.js" */

import { h } from "./dom.js";
import { count, duration, withQuery } from "./format.js";
import { fromJournal, holdsTable, lossCount, recentLosses } from "./holds.js";
import { badge, banner, code, detail, heading, keyLink, lease, link, liveSection, muted, name, none, nowrap, owner, stats, table } from "./widgets.js";

const listedMatches = 10;

/** @param {URLSearchParams} params */
const filters = (params) => ({ search: params.get("search"), prefix: params.get("prefix") });

/** @param {RowView} row */
function lockRow({ key, limit, holders, oldest, waiters, longestWait, match }) {
  return [
    keyLink(key),
    [oldest ? owner(oldest) : none, holders > 1 && muted(` +${count(holders - 1)}`), match && detail(`${match.role} `, owner(match))],
    limit > 1 ? badge(`${holders} of ${limit} permits`) : oldest?.mode ? badge(oldest.mode) : none,
    oldest ? nowrap(duration(oldest.held)) : none,
    oldest ? lease(oldest) : none,
    waiters > 0 ? nowrap(badge(`${count(waiters)} waiting`, "warning"), muted(` ${duration(longestWait)}`)) : muted(none),
  ];
}

/** @param {ListView} data */
function pager({ page, pages }) {
  /** @param {string} text @param {number} target */
  const button = (text, target) => h("button", { "data-id": text, "data-page": target, "aria-disabled": target === page }, text);
  return h("div", { class: "actions" },
    muted(`Page ${count(page)} of ${count(pages)}`), button("Previous", Math.max(page - 1, 1)), button("Next", Math.min(page + 1, pages)));
}

/** @param {ListView} data @param {Journal} journal @param {URLSearchParams} params */
function list(data, { losses }, params) {
  const { search, prefix } = filters(params);
  const since = losses?.data ? new Date(losses.data.since).toISOString() : null;
  const truncated = search
    ? "The search is incomplete: the store has more keys than one sample. Beyond the sample, it finds only keys that begin with the exact text."
    : `Only the first ${count(data.keys)} keys are counted and sorted. To find another, search for its beginning.`;
  return [
    data.truncated && banner(truncated, "warning"),
    stats({
      "Keys in use": count(data.keys),
      Waiters: count(data.waiters),
      "Longest hold": data.keys > 0 ? duration(data.longestHold) : none,
      "Longest wait": data.waiters > 0 ? duration(data.longestWait) : none,
      "Losses in 24h": losses?.enabled === true && (losses.data ? h("a", {
        id: "loss-count", class: losses.data.count > 0 ? "critical" : "", href: withQuery("#history", { search, prefix, since, lost: "1" }),
      }, lossCount(losses.data)) : "unknown"),
    }),
    table("locks", ["Key", "Holder", "Mode", "Held for", "Lease left", "Queue"], data.rows.map(lockRow),
      search ? ["No key in use, holder or waiter matches ", name(search)]
        : prefix ? ["No key in use begins with ", name(prefix)] : ["No locks are held. Try ", code("dlm run demo -- sleep 60")]),
    data.pages > 1 && pager(data),
  ];
}

/** @param {HistoryView} data */
function matches({ holds, readAt }) {
  const emptyText = "No recorded hold matches. The History page lists the journal's gaps.";
  return holdsTable("matches", { holds: holds.slice(0, listedMatches), gaps: [], readAt }, { keys: true, emptyText });
}

/** @type {Page<ListView>} */
export const locksPage = {
  title: () => "Locks",
  endpoint: "locks",
  journal: (params) => ({ losses: withQuery("losses", filters(params)), holds: !!params.get("search") && withQuery("history", filters(params)) }),
  view(state) {
    const { journal, params } = state;
    return [
      liveSection(state, (data) => list(data, journal, params)),
      params.get("search")
        ? journal.holds?.enabled && [heading("In the history", link(withQuery("#history", filters(params)), "All matches")), fromJournal(journal.holds, matches)]
        : journal.losses?.enabled && recentLosses(journal.losses, params),
    ];
  },
};
