// The page for nodes, and the faults of the cluster, which come first on every other page.

import { get } from "./api.js";
import { badge, card, code, grid, heading, html, link, stats } from "./elements.js";
import { count } from "./format.js";

const WARNINGS_MAX = 3;

/** The latest response about the nodes, and the request that will replace it. */
let known = { nodes: [], warnings: [] };
let pending = null;

/** Concurrent callers share one request. */
export function loadNodes() {
  pending ??= get("nodes")
    .then((cluster) => (known = cluster))
    .finally(() => (pending = null));
  return pending;
}

/** The address of a node, or its id if the caller may not see the cluster. */
export const nodeName = (id) => known.nodes.find((node) => node.id === String(id))?.endpoint || id;

const isLost = (node) => ["dead", "gone"].includes(node.state);
/** A compute node coordinates like a metadata node, but has no vote. */
const rolesOf = ({ roles }) =>
  roles.includes("coordinator") && !roles.includes("voter") && !roles.includes("learner") ? ["compute"] : roles;

/** The cluster's warnings, with its lost nodes in place of the failed calls to them. */
function faultsOf({ nodes, warnings, failure_tolerance }) {
  const lost = nodes.filter(isLost);
  const loss = ({ id, endpoint, state, roles }) => {
    const isVoter = roles.includes("voter");
    const risk = isVoter && failure_tolerance === 0 ? " No further voter may fail." : "";
    const remedy = isVoter ? `or else run \`tidegate cluster remove ${id}\` and add another` : "or start another";
    return { message: `The node ${endpoint} is ${state}.${risk}`, hint: `restart it, ${remedy}` };
  };
  const excluded = ({ endpoint, fault }) => ({ message: `Tasks fail on ${endpoint}: ${fault}`, hint: "its log has the cause" });
  return [
    ...warnings.filter(({ endpoint }) => !lost.some((node) => node.endpoint === endpoint)),
    ...lost.map(loss),
    ...nodes.filter(({ fault }) => fault).map(excluded),
  ];
}

export function clusterFaults() {
  const faults = faultsOf(known);
  const more = faults.length > WARNINGS_MAX && ` and ${count(faults.length - WARNINGS_MAX)} more warnings`;
  const title = html("div", { class: "subject" }, badge("degraded"), link(["Show the nodes", more], "nodes"));
  const lines = faults.slice(0, WARNINGS_MAX).map(({ message }) => html("p", {}, message));
  return faults.length > 0 && html("div", { class: "problem warning", "aria-label": "Cluster" }, title, lines);
}

export const nodesPage = {
  load: loadNodes,
  view(cluster) {
    const { nodes, problems } = cluster;
    const live = (role) => {
      const all = nodes.filter((node) => node.roles.includes(role));
      return `${all.filter((node) => node.state === "live").length} of ${all.length}`;
    };
    const columns = [
      ["Node", (node) => code(node.id)],
      ["Endpoint", (node) => node.endpoint],
      ["State", (node) => badge(node.state)],
      ["Roles", (node) => [node.is_leader && badge("leader"), rolesOf(node).map(badge)]],
      ["Jobs", (node) => count(node.jobs), "number"],
      ["Version", (node) => node.version],
    ];
    const faults = faultsOf(cluster);
    const warning = ({ message, hint }) =>
      html("div", { class: "problem warning" }, html("p", {}, message), html("p", { class: "muted" }, `Hint: ${hint}`));
    const condition = problems.length ? "not ready" : faults.length ? "degraded" : "ready";
    return [
      heading(["Nodes", badge(condition)], `Cluster ${cluster.cluster_id}`),
      stats({
        "Live voters": live("voter"),
        "Voters that may fail": cluster.failure_tolerance ?? "unknown",
        "Live workers": live("worker"),
        "Raft term": count(cluster.term),
        "Applied index": count(cluster.applied_index),
      }),
      faults.map(warning),
      card("Members", "as seen by the leader", grid(columns, nodes, { keyOf: (node) => node.id })),
    ];
  },
};
