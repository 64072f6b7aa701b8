// The page for nodes.

import { get } from "./api.js";
import { badge, card, code, fill, grid, heading, stats } from "./elements.js";
import { count } from "./format.js";

export const nodesPage = (page) => async () => {
  const { nodes, ...cluster } = await get("nodes");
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
  fill(
    page,
    heading(["Nodes", badge(cluster.problems.length ? "not ready" : "ready")], `Cluster ${cluster.cluster_id}`),
    stats({
      "Live voters": live("voter"),
      "Live workers": live("worker"),
      "Raft term": count(cluster.term),
      "Applied index": count(cluster.applied_index),
    }),
    card("Members", "as seen by the leader", grid(columns, nodes)),
  );
};
