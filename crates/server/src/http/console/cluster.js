// The page for nodes.

import { get } from "./api.js";
import { badge, card, code, fill, grid, heading, html, stats } from "./elements.js";
import { count } from "./format.js";

export const nodesPage = (page) => async () => {
  const { nodes, warnings, ...cluster } = await get("nodes");
  const live = (role) => {
    const all = nodes.filter((node) => node.roles.includes(role));
    return `${all.filter((node) => node.state === "live").length} of ${all.length}`;
  };
  const columns = [
    ["Node", (node) => code(node.id)],
    ["Endpoint", (node) => node.endpoint],
    ["State", (node) => badge(node.state)],
    ["Roles", (node) => [node.is_leader && badge("leader"), node.roles.map(badge)]],
  ];
  const warning = ({ message, hint }) =>
    html("div", { class: "problem warning" }, html("p", {}, message), html("p", { class: "muted" }, `Hint: ${hint}`));
  fill(
    page,
    heading(["Nodes", badge(cluster.problems.length ? "not ready" : "ready")], `Cluster ${cluster.cluster_id}`),
    stats({
      "Live voters": live("voter"),
      "Voters that may fail": cluster.failure_tolerance ?? "unknown",
      "Live workers": live("worker"),
      "Raft term": count(cluster.term),
      "Applied index": count(cluster.applied_index),
    }),
    warnings.map(warning),
    card("Members", "as seen by the leader", grid(columns, nodes)),
  );
};
