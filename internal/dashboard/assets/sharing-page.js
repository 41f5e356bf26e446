// The pools and the shard groups that are in use.

/** @import { GroupView, Page, PoolView, SharingView } from "../types.js" */

import { count, plural, withQuery } from "./format.js";
import { badge, banner, code, empty, heading, link, liveSection, muted, name, none, note, table } from "./widgets.js";

/** @param {string} text @param {string} prefix */
function partial(text, prefix) {
  const why = `${text} Some of its keys are beyond the sample, the filter or your prefixes. `;
  return banner([why, link(withQuery("#sharing", { prefix }), "List only these keys")], "warning");
}

/** @param {number} shown @param {number} total @param {string} noun */
const cut = (shown, total, noun) => total > shown && note(`The first ${count(shown)} of ${plural(total, noun)} are shown.`);

/** @param {PoolView} view @param {number} index */
function pool(view, index) {
  const rows = view.items.map((item) => [
    link(withQuery("#key", { key: item.key }), name(item.name)),
    name(item.holder),
    item.outOfService ? badge("out of service", "warning") : badge("in use"),
  ]);
  return [
    heading(["Pool ", name(view.name)], view.waiting > 0 && badge(`${count(view.waiting)} waiting`, "warning")),
    view.partial && partial("This pool may have more holders and waiters.", view.name),
    table(`pool-${index}`, ["Item", "Holder", "State"], rows, "No held item is listed."),
    cut(rows.length, view.itemCount, "held item"),
  ];
}

/** @param {GroupView["members"][number]} member */
function memberState({ leaving, failing, waiting }) {
  if (leaving) return badge("leaving", "warning");
  if (failing) return badge("failing", "warning");
  return waiting ? badge("waiting") : badge("active", "ok");
}

/** @param {GroupView} view @param {number} index */
function group(view, index) {
  const rows = view.members.map((m) => [name(m.id), memberState(m), count(m.shards.count), m.shards.ranges ? name(m.shards.ranges) : none]);
  const failing = view.members.flatMap((m) => m.failingShards?.ranges ?? []);
  const { unowned } = view;
  return [
    heading(["Shard group ", name(view.name)], muted(`${plural(view.shards, "shard")}, ${plural(view.memberCount, "member")}`)),
    unowned
      ? unowned.count > 0 && banner(`${plural(unowned.count, "shard")} without an owner: ${unowned.ranges}`, "warning")
      : partial("This group's members may hold more shards.", `${view.name}/`),
    failing.length > 0 && banner(["Shards that keep failing: ", name(failing.join(", "))], "warning"),
    table(`group-${index}`, ["Member", "State", "Count", "Shards"], rows, "The group has no members."),
    cut(rows.length, view.memberCount, "member"),
  ];
}

/** @param {SharingView} data */
function sharing({ pools, groups, more }) {
  return [
    more && banner(["There may be more pools and groups. To find one, open ", code("#sharing?prefix=NAME"), "."], "warning"),
    pools.length + groups.length === 0 && empty(["No pool or shard group is in use. Try ", code("dlm run --any a,b demo -- sleep 60")]),
    pools.map(pool),
    pools.length > 0 && note("A pool's free items are not in the store, so they are not shown."),
    groups.map(group),
  ];
}

/** @type {Page<SharingView>} */
export const sharingPage = { title: () => "Pools and shards", endpoint: "sharing", view: (state) => liveSection(state, sharing) };
