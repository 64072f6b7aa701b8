// The page for nodes, and the faults of the cluster, which come first on every other page.

import { get } from "./api.js";
import { badge, card, code, fill, grid, heading, html, link, stats } from "./elements.js";
import { count } from "./format.js";

const WARNINGS_MAX = 3;

/** The latest response about the nodes, and the request that will replace it. */
let known = { nodes: [], warnings: [] };
let pending = null;

/** A dead node slows this request down, so pages share one and do not wait for it. */
export function loadNodes() {
  pending ??= get("nodes")
    .then((cluster) => (known = cluster))
    .finally(() => (pending = null));
  return pending;
}

/** The address of a node, or its id if the caller may not see the cluster. */
export const nodeName = (id) => known.nodes.find((node) => node.id === String(id))?.endpoint || id;

export function clusterFaults() {
  const { nodes, warnings, failure_tolerance } = known;
  const lost = nodes.filter((node) => ["dead", "gone"].includes(node.state));
  const isLost = ({ endpoint }) => lost.some((node) => node.endpoint === endpoint);
  const risk = (node) => node.roles.includes("voter") && failure_tolerance === 0 && " No further voter may fail.";
  const messages = [
    ...lost.map((node) => [`The node ${node.endpoint} is ${node.state}.`, risk(node)]),
    ...warnings.filter((warning) => !isLost(warning)).map(({ message }) => message),
  ];
  const more = messages.length > WARNINGS_MAX && ` and ${count(messages.length - WARNINGS_MAX)} more warnings`;
  const title = html("div", { class: "subject" }, badge("degraded"), link(["Show the nodes", more], "nodes"));
  const lines = messages.slice(0, WARNINGS_MAX).map((message) => html("p", {}, message));
  return messages.length > 0 && html("div", { class: "problem warning", "aria-label": "Cluster" }, title, lines);
}

export const nodesPage = (page) => async () => {
  const { nodes, warnings, ...cluster } = await loadNodes();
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
