// The doctor's findings and the cluster's members.

/** @import { ClusterView, FindingView, Page } from "../types.js" */

import { h } from "./dom.js";
import { count, duration, visible } from "./format.js";
import { badge, banner, empty, liveSection, muted, name, none, nowrap, stats, table } from "./widgets.js";

/** @param {FindingView[]} findings */
function findingsTable(findings) {
  const rows = findings.map(({ severity, check, server, detail, fix }) => [
    badge(severity, severity), nowrap(check), server ? nowrap(server) : none,
    [detail, fix && h("div", { class: "muted" }, `Fix: ${fix}`)],
  ]);
  return table("findings", ["Severity", "Check", "Server", "Finding"], rows, "This store has no settings to check.");
}

/** @param {ClusterView | null} data */
function cluster(data) {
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

/** @type {Page<FindingView[]>} */
export const doctorPage = { title: () => "Doctor", endpoint: "doctor", view: (state) => liveSection(state, findingsTable) };

/** @type {Page<ClusterView | null>} */
export const clusterPage = { title: () => "Cluster", endpoint: "cluster", view: (state) => liveSection(state, cluster) };
