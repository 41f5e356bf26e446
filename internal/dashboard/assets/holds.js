// Lists the journal's holds and gaps.

/** @import { Child, GapView, HistoryView, HoldView, JournalResponse, LossesView } from "../types.js" */

import { h } from "./dom.js";
import { count, exactDuration, label, plural, visible, withQuery } from "./format.js";
import { badge, banner, code, detail, empty, heading, keyLink, link, muted, none, note, nowrap, owner, table, time } from "./widgets.js";

/** @type {Record<string, string>} */
const tones = { held: "ok", expired: "critical", lost: "critical", forced: "warning" };

/** @type {Record<string, string>} */
const gapCauses = {
  counted: "Short, released holds were counted instead of listed.",
  dropped: "Records were dropped, because the journal failed or was too slow.",
  offline: "Nothing was recorded, and a hold may have ended earlier than shown.",
  before: "The journal did not exist yet, or has deleted its records.",
};

export const noJournal = () => [
  "There is no journal. ", code("dlm serve"), " keeps one unless it has ", code("--journal off"), ". On other stores, give ",
  code("dlm ui"), " and ", code("dlm run"), " the same ", code("--journal URL"), ".",
];

export const incomplete = "This journal has only the holds of the programs that write to it.";

/**
 * Shows a response's data, or why there is none.
 * @template T
 * @param {JournalResponse<T> | undefined} response
 * @param {(data: T) => Child} view
 */
export function fromJournal(response, view) {
  if (!response) return empty("Reading the journal…");
  if (response.error) return banner(`Cannot read the history: ${visible(response.error)}`, "critical");
  return response.data ? view(response.data) : empty(noJournal());
}

/** @param {HoldView} hold */
export const tone = (hold) => (hold.planned ? "" : (tones[hold.outcome] ?? ""));

/** @param {HoldView} hold */
export function holderName(hold) {
  const shown = label(hold.party?.value ?? (hold.label || hold.owner));
  return ["", "anonymous"].includes(hold.client) || shown.endsWith(`@${hold.client}`) ? shown : `${shown}@${hold.client}`;
}

/** @param {HoldView} hold */
export function outcomeName({ outcome, planned, presumed }) {
  if (outcome === "unknown") return "end not recorded";
  if (planned) return "planned expiry";
  return presumed ? `presumed ${outcome}` : outcome;
}

/** Returns how long a hold is known or presumed to have lasted. @param {HoldView} hold @param {number} now */
export const endOf = (hold, now) => Math.max(hold.end || now, hold.start);

/** @param {HoldView} hold */
function outcome(hold) {
  return [
    badge(outcomeName(hold), `${tone(hold)} ${hold.presumed ? "presumed" : ""}`),
    hold.exitStatus !== null && [" ", badge(`exit ${hold.exitStatus}`, hold.exitStatus === 0 ? "" : "warning")],
    hold.forcedBy && detail(`by ${visible(hold.forcedBy)}`),
    hold.reason && detail(visible(hold.reason)),
  ];
}

/** @param {HoldView} hold @param {number} now */
function cells(hold, now) {
  const unknown = hold.outcome === "unknown";
  const bound = unknown ? "≥ " : hold.presumed ? "≈ " : "";
  return [
    [owner(hold, holderName(hold)), detail(`token ${hold.token}`, !["", "exclusive"].includes(hold.mode) && `, ${hold.mode}`)],
    hold.startUnknown ? muted("not recorded") : time(hold.start),
    hold.end ? [time(hold.end), unknown ? detail("or later") : hold.presumed && detail("presumed")] : none,
    hold.startUnknown ? none : nowrap(exactDuration(hold.waited)),
    hold.startUnknown ? none : nowrap(bound, exactDuration(endOf(hold, now) - hold.start)),
    outcome(hold),
  ];
}

/** @param {GapView} gap */
export function describeGap({ kind, from, to, periods, holds }) {
  return [
    periods > 1 ? `${count(periods)} gaps` : "Gap", from ? [" from ", time(from), " to "] : " before ", time(to), ". ",
    gapCauses[kind] ?? "", holds > 0 ? ` At least ${plural(holds, "hold")} missing, over all keys.` : " Holds may be missing.",
  ];
}

/**
 * @param {string} id
 * @param {Pick<HistoryView, "holds" | "gaps" | "readAt">} data
 * @param {{ keys: boolean, emptyText: string }} options
 */
export function holdsTable(id, { holds, gaps, readAt }, { keys, emptyText }) {
  const columns = [...(keys ? ["Key"] : []), "Holder", "Granted", "Ended", "Waited", "Held for", "Outcome"];
  /** @param {Child} text */
  const wideRow = (text, classes = "") => h("tr", { class: classes }, h("td", { colspan: columns.length }, text));
  /** @param {number} row */
  const gapsAbove = (row) => gaps.filter((gap) => gap.row === row).map((gap) => wideRow(describeGap(gap), "gap"));
  const rows = holds.flatMap((hold, i) => [...gapsAbove(i), [...(keys ? [keyLink(hold.key)] : []), ...cells(hold, readAt)]]);
  if (holds.length === 0 && gaps.length > 0) rows.push(wideRow(muted(emptyText)));
  return table(id, columns, [...rows, ...gapsAbove(holds.length)], emptyText);
}

/** Links to the other pages of a list. @param {string} page @param {URLSearchParams} params @param {HistoryView} data */
export function olderLinks(page, params, { next }) {
  /** @param {string} text @param {string} after */
  const to = (text, after) => link(withQuery(page, { ...Object.fromEntries(params), after }), text, text);
  return (params.has("after") || next !== "") && h("div", { class: "actions" }, params.has("after") && to("First page", ""), next && to("Older", next));
}

/** @param {LossesView} losses */
export const lossCount = (losses) => `${count(losses.count)}${losses.more ? "+" : ""}`;

/** @param {JournalResponse<LossesView> | undefined} response @param {URLSearchParams} params */
export function recentLosses(response, params) {
  const all = withQuery("#history", { search: params.get("search"), prefix: params.get("prefix"), lost: "1" });
  return [
    heading("Recent losses", link(all, "All losses")),
    fromJournal(response, (losses) => [
      holdsTable("losses", { holds: losses.latest, gaps: [], readAt: 0 }, { keys: true, emptyText: "No losses are recorded." }),
      note("Holds that expired, were forced or were lost since ", time(losses.since),
        losses.count > losses.latest.length && `: the latest ${losses.latest.length} of ${lossCount(losses)}`, ".",
        losses.gapped && " The journal does not cover all of that time."),
    ]),
  ];
}
