// The pages for pipelines and nodes.

import { get } from "./api.js";
import { badge, card, code, empty, failure, fill, grid, heading, html, link, muted, stats } from "./elements.js";
import { count, duration } from "./format.js";

function pipelineCard(pipeline) {
  const columns = [
    ["Table", ({ table }) => link(table, "tables", table)],
    ["Lag (events)", (table) => count(table.lag_events), "number"],
    ["Lag (time)", (table) => duration(table.lag_seconds), "number"],
    ["Error", ({ error }) => (error ? html("span", { class: "error" }, error) : muted("none")), "prose"],
  ];
  return card(
    [pipeline.name, badge(pipeline.state)],
    [pipeline.source, pipeline.owner && ` · node ${pipeline.owner}`],
    pipeline.error && failure({ message: pipeline.error }),
    pipeline.tables.length ? grid(columns, pipeline.tables) : empty("No table has received events yet."),
  );
}

export const pipelinesPage = (page) => async () => {
  const pipelines = await get("pipelines");
  const tables = pipelines.flatMap((pipeline) => pipeline.tables);
  const lags = tables.map((table) => table.lag_seconds).filter((lag) => lag !== null);
  const none = empty("No pipelines yet. Create one with ", code("tidegate pipeline create"), ".");
  fill(
    page,
    heading("Pipelines", "Continuous ingestion, with the lag and the last error of each table"),
    stats({
      Pipelines: count(pipelines.length),
      "Target tables": count(tables.length),
      "Largest lag": duration(lags.length ? Math.max(...lags) : null),
      Errors: count([...pipelines, ...tables].filter(({ error }) => error).length),
    }),
    pipelines.length ? pipelines.map(pipelineCard) : html("div", { class: "card" }, none),
  );
};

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
