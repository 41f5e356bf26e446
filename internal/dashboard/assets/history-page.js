// The journal's holds of all keys.

/** @import { Page } from "../types.js" */

import { charts } from "./charts.js";
import { withQuery } from "./format.js";
import { fromJournal, holdsTable, incomplete, olderLinks, recentLosses } from "./holds.js";
import { heading, note } from "./widgets.js";

/** The recent losses would not match the other filters. @param {URLSearchParams} params */
const showsLosses = (params) => !["since", "until", "lost", "after"].some((name) => params.get(name));

/** @type {Page<unknown>} */
export const historyPage = {
  title: () => "History",
  endpoint: "status",
  journal(params) {
    const query = Object.fromEntries(params);
    return {
      holds: withQuery("history", query),
      charts: !params.has("after") && withQuery("charts", query),
      losses: showsLosses(params) && withQuery("losses", query),
    };
  },
  view: ({ journal, params }) => fromJournal(journal.holds, (data) => [
    !params.has("after") && fromJournal(journal.charts, charts),
    showsLosses(params) && recentLosses(journal.losses, params),
    heading(params.get("lost") === "1" ? "Losses" : "Holds"),
    holdsTable("history", data, { keys: true, emptyText: "No recorded hold matches." }),
    olderLinks("#history", params, data),
    !data.complete && note(incomplete),
  ]),
};
