// The parts of a table's page that only a materialized view has.

import { get, post } from "./api.js";
import { badge, card, empty, grid, html, link } from "./elements.js";
import { count, duration, isLogicalView, timestamp } from "./format.js";
import { taskButton } from "./tasks.js";

const REFRESHES_MAX = 10;

/** A view shows the state that commands and metrics show, unless its table cannot be written or read. */
export function conditionBadge({ name, view, state, condition }) {
  if (isLogicalView(name) && condition === "active") return badge("view");
  if (!view || state !== "active") return badge(condition);
  // A view without a trigger is expected to be stale between its refreshes.
  const own = view.state === "stale" ? html("span", { class: "badge" }, "stale") : badge(view.state);
  return [html("span", { title: view.reason }, own), ["lagging", "warned"].includes(condition) && badge(condition)];
}

export const refreshButton = (table) =>
  taskButton("Refresh", async () => (await post("table/refresh", {}, { table })).message.replaceAll("\n", "; "));

function refreshRule({ "view.trigger": trigger, "view.schedule": schedule }) {
  if (trigger === undefined) return "refreshed only on request";
  const limit = Number(trigger) > 0 ? `, at most every ${duration(Number(trigger))}` : "";
  const onUpdate = trigger !== schedule && `when an input changes${limit}`;
  return `refreshed ${[onUpdate, schedule && `every ${duration(Number(schedule))}`].filter(Boolean).join(", and ")}`;
}

const refreshTime = (seconds) => (seconds < 1 ? `${Math.round(seconds * 1000)} ms` : duration(seconds));

/** How long the last refresh of a view took, and its method. */
export const lastRefresh = ({ view }) =>
  view?.refresh_method && html("small", { class: "muted" }, `${refreshTime(view.refresh_seconds)}, ${view.refresh_method}`);

export function queryText({ properties }) {
  const { view, uses } = JSON.parse(properties["view.definition"]);
  const temporary = Object.entries(uses).map(([name, { sql }]) => `-- temporary view ${name}\n${sql}`);
  return html("pre", { class: "query" }, [properties["view.text"] ?? view.sql, ...temporary].join("\n\n"));
}

function refreshMethod({ refresh }) {
  if (!refresh) return null;
  return refresh.recompute_reason ? `recomputed, because ${refresh.recompute_reason}` : "incremental";
}

export async function viewTab({ table, spec, recompute_reason }) {
  if (!table.view) return empty("The table is not a materialized view.");
  const versions = await get("history", { table: table.name });
  const refreshes = versions.filter((line) => line.batch_id !== null).slice(0, REFRESHES_MAX);
  const columns = [
    ["Version", (line) => link(line.version, "tables", table.name, "changes", line.version)],
    ["Committed (UTC)", (line) => timestamp(line.timestamp_ms)],
    ["Operation", (line) => badge(line.operation)],
    ["Inserted", (line) => count(line.inserted), "number"],
    ["Deleted", (line) => count(line.deleted), "number"],
    ["Duration", ({ refresh }) => refresh && refreshTime(refresh.duration_ms / 1000), "number"],
    ["Method", refreshMethod, "prose"],
  ];
  const method = recompute_reason && `the latest was recomputed, because ${recompute_reason}`;
  return [
    card("Query", refreshRule(spec.properties), queryText(spec)),
    card("Last refreshes", method, refreshes.length ? grid(columns, refreshes, { keyOf: (line) => line.version }) : empty("No recent refreshes.")),
  ];
}
