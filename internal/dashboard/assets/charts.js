// Draws in SVG. Horizontal positions are percentages, so text keeps its size at any width.

/** @import { ChartsView, HistogramView, HistoryView, HoldView } from "../types.js" */

import { h, svg } from "./dom.js";
import { count, dateTime, exactDuration, plural, visible } from "./format.js";
import { endOf, holderName, outcomeName, tone } from "./holds.js";
import { empty, note, time } from "./widgets.js";

const rowHeight = 20;
const maxLanes = 8;

/** @param {number} fraction */
const percent = (fraction) => `${(fraction * 100).toFixed(2)}%`;

/** @param {string} id @param {string} title @param {HistogramView} data */
function histogram(id, title, { bars, count: total, median, p95, max }) {
  const most = Math.max(...bars.map((bar) => bar.count), 1);
  const rows = bars.map((bar, i) => {
    const [y, width] = [i * rowHeight, bar.count > 0 ? Math.max((0.58 * bar.count) / most, 0.004) : 0];
    return [
      svg("text", { x: "28%", dx: -8, y: y + 14, "text-anchor": "end" }, bar.label),
      svg("rect", { x: "28%", y: y + 3, width: percent(width), height: rowHeight - 6, rx: 2 }),
      svg("text", { x: percent(0.28 + width), dx: 6, y: y + 14 }, count(bar.count)),
    ];
  });
  const description = `${title}. ${bars.map((bar) => `${bar.label}: ${plural(bar.count, "hold")}`).join(", ")}.`;
  const summary = total > 0 ? `: median ${exactDuration(median)}, p95 ${exactDuration(p95)}, max ${exactDuration(max)}` : "";
  return h("figure", { id, class: "card" },
    h("figcaption", {}, h("strong", {}, title), h("div", { class: "detail" }, plural(total, "hold"), summary)),
    svg("svg", { role: "img", "aria-label": description, width: "100%", height: bars.length * rowHeight }, rows));
}

/** @param {ChartsView} data */
export function charts({ waits, holds, from, to, more, counted }) {
  if (waits.count + holds.count === 0) return empty("There are no holds to chart.");
  return [
    h("div", { class: "charts" }, histogram("wait-chart", "Wait times", waits), histogram("hold-chart", "Hold times", holds)),
    note(`The charts cover ${more ? "only the latest" : "the"} ${plural(waits.count, "listed hold")} matching the filters, granted from `,
      time(from), " to ", time(to), ". Hold times need a recorded start and end. Short holds that were counted instead of listed are missing",
      counted ? ", and this period has some." : "."),
  ];
}

/** Puts holds that overlap into separate lanes, as far as there are lanes. @param {HoldView[]} holds @param {number} now */
function assignLanes(holds, now) {
  /** @type {number[]} */
  const ends = [];
  return holds.toReversed().map((hold) => {
    const free = ends.findIndex((end) => end <= hold.start);
    const lane = free >= 0 ? free : Math.min(ends.length, maxLanes - 1);
    ends[lane] = Math.max(ends[lane] ?? 0, endOf(hold, now));
    return { hold, lane };
  });
}

/** Draws a page of a key's holds and gaps, and marks a time unless it is NaN. @param {HistoryView} data @param {number} marked */
export function timelineChart({ holds, gaps, readAt }, marked) {
  const times = holds.length > 0 ? holds.flatMap((hold) => [hold.start, endOf(hold, readAt)]) : gaps.flatMap((gap) => [gap.from || gap.to, gap.to]);
  if (times.length === 0) return null;
  if (marked <= readAt) times.push(marked);
  const margin = Math.max((Math.max(...times) - Math.min(...times)) * 0.03, 500);
  const [start, end] = [Math.min(...times) - margin, Math.max(...times) + margin];
  /** @param {number} t */
  const position = (t) => Math.min(Math.max((t - start) / (end - start), 0), 1);
  /** @param {number} from @param {number} to */
  const span = (from, to) => ({ x: percent(position(from)), width: percent(Math.max(position(to) - position(from), 0.005)) });

  const placed = assignLanes(holds, readAt);
  const height = (Math.max(...placed.map(({ lane }) => lane), 0) + 2) * rowHeight;
  const hatch = svg("pattern", { id: "hatch", width: 6, height: 6, patternUnits: "userSpaceOnUse", patternTransform: "rotate(45)" },
    svg("rect", { width: 2, height: 6 }));
  const drawnGaps = gaps.filter((gap) => gap.to > start && gap.from < end)
    .map((gap) => svg("rect", { class: "gap", ...span(gap.from, gap.to), height }, svg("title", {}, "Gap: holds may be missing")));
  // Released holds are drawn first, so that they hide no short loss.
  const bars = placed.toSorted((a, b) => Number(tone(a.hold) !== "") - Number(tone(b.hold) !== "")).map(({ hold, lane }) => svg("rect", {
    class: `hold ${tone(hold)} ${hold.presumed || hold.outcome === "unknown" ? "presumed" : ""}`,
    ...span(hold.start, endOf(hold, readAt)), y: lane * rowHeight + 12, height: rowHeight - 4, rx: 2,
  }, svg("title", {}, `${visible(holderName(hold))}: ${outcomeName(hold)}`)));
  const mark = marked <= readAt && svg("line", { x1: percent(position(marked)), x2: percent(position(marked)), y2: height });
  const description = `${plural(holds.length, "hold")} and ${plural(drawnGaps.length, "gap")} from ${dateTime(start)} to ${dateTime(end)}. The table lists them.`;
  const legend = { released: "", held: "ok", forced: "warning", "expired or lost": "critical", "end not seen": "presumed", gap: "gap" };
  return h("figure", { id: "timeline-chart", class: "card" },
    svg("svg", { role: "img", "aria-label": description, width: "100%", height }, hatch, drawnGaps, bars, mark),
    h("div", { class: "axis detail" }, time(start), time(end)),
    h("figcaption", { class: "legend detail" }, Object.entries(legend).map(([text, classes]) => h("span", {}, h("i", { class: classes }), text))));
}
