// The list of tables, and the page of one table.

import { get } from "./api.js";
import { activityCharts, sparkline, throughput, timeRange } from "./charts.js";
import {
  badge,
  card,
  code,
  empty,
  failure,
  fill,
  grid,
  heading,
  href,
  html,
  link,
  muted,
  resultGrid,
  rowCount,
  stats,
} from "./elements.js";
import { ago, bytes, compact, count, dataType, plural, timestamp } from "./format.js";

const total = (items, field) => items.reduce((sum, item) => sum + (item[field] ?? 0), 0);
const mean = (values) => values.reduce((a, b) => a + b) / values.length;

function tableGrid(tables, range, now) {
  const rejects = (table) =>
    total(
      table.commits.filter((commit) => commit.time_ms >= range.start),
      "quarantined",
    );
  const columns = [
    ["Name", (table) => link(table.name, "tables", table.name)],
    ["State", (table) => html("span", { title: table.error }, badge(table.state))],
    ["Last batch", (table) => ago(table.last_batch_ms, now)],
    ["Throughput", (table) => sparkline(throughput([table], range))],
    [
      "Recent rejects",
      (table) => (rejects(table) ? link(count(rejects(table)), "tables", table.name, "rejects") : muted("0")),
      "number",
    ],
    ["Rows", (table) => count(table.rows), "number"],
    ["Size", (table) => bytes(table.bytes), "number"],
    ["Version", (table) => count(table.version), "number"],
  ];
  return tables.length ? grid(columns, tables) : empty("No table matches the filter.");
}

export function tablesPage(page) {
  let latest = null;
  const [overview, list] = [html("div"), html("div", {}, empty("Loading…"))];
  const filter = html("input", {
    type: "search",
    placeholder: "Filter tables",
    "aria-label": "Filter tables",
    input: draw,
  });
  fill(
    page,
    heading("Tables", "Freshness and throughput of the tables in this lake"),
    overview,
    card("All tables", filter, list),
  );

  function draw() {
    if (!latest) return;
    const tables = latest.tables.filter((table) => table.name.toLowerCase().includes(filter.value.toLowerCase()));
    const range = timeRange(tables, latest.now_ms);
    const summary = stats({
      Tables: count(tables.length),
      Rows: count(total(tables, "rows")),
      Size: bytes(total(tables, "bytes")),
      "Events per second": compact(mean(throughput(tables, range))),
    });
    fill(overview, summary, activityCharts(tables, range));
    const none = empty("No tables to show. Create one with ", code("tidegate table create"), ".");
    fill(list, latest.tables.length ? tableGrid(tables, range, latest.now_ms) : none);
  }

  return async () => {
    latest = await get("tables");
    draw();
  };
}

async function schemaTab({ columns, spec }) {
  const uses = { key: spec.keys, sequence: spec.sequence_by, partition: spec.partition_by };
  const usesOf = (column) => Object.keys(uses).filter((use) => [uses[use]].flat().includes(column.name));
  const layout = [
    ["Column", (column) => column.name],
    ["Type", (column) => code(dataType(column.type))],
    ["Nullable", (column) => (column.nullable ? "yes" : "no")],
    ["Used as", (column) => usesOf(column).map(badge)],
  ];
  return [
    card("Schema", plural(columns.length, "column"), grid(layout, columns)),
    html(
      "details",
      { class: "card" },
      html("summary", {}, "Table spec"),
      html("pre", {}, JSON.stringify(spec, null, 2)),
    ),
  ];
}

async function historyTab({ table }, before) {
  const versions = await get("history", { table: table.name, version: before });
  const columns = [
    ["Version", (line) => link(line.version, "tables", table.name, "changes", line.version)],
    ["Committed (UTC)", (line) => timestamp(line.timestamp_ms)],
    ["Operation", (line) => badge(line.operation)],
    ["Batch", (line) => code(line.batch_id)],
    ["Inserted", (line) => count(line.inserted), "number"],
    ["Updated", (line) => count(line.updated), "number"],
    ["Deleted", (line) => count(line.deleted), "number"],
    ["Written", (line) => bytes(line.bytes_written), "number"],
  ];
  const oldest = versions.at(-1)?.version;
  return card("History", oldest > 0 && link("Older", "tables", table.name, "history", oldest), grid(columns, versions));
}

async function changesTab({ table }, chosen) {
  const version = Number(chosen ?? table.commits.find((commit) => commit.events > 0)?.version ?? table.version);
  const result = await get("changes", { table: table.name, version });
  const step = (text, to) => to >= 0 && to <= table.version && link(text, "tables", table.name, "changes", to);
  const note = [rowCount(result), step("Older", version - 1), step("Newer", version + 1)];
  const rows = result.rows.length ? resultGrid(result) : empty("This version changed no rows.");
  return card(`Changes in version ${version}`, note, rows);
}

async function rejectsTab({ table }) {
  const result = await get("rejects", { table: table.name });
  const rows = result.rows.length ? resultGrid(result) : empty("No events are quarantined.");
  return card("Quarantined events", rowCount(result), rows);
}

const TABS = new Map([
  ["schema", ["Schema", schemaTab]],
  ["history", ["History", historyTab]],
  ["changes", ["Changes", changesTab]],
  ["rejects", ["Rejects", rejectsTab]],
]);

export function tablePage(page, name, tab = "schema", version) {
  const [overview, content] = [html("div"), html("div", {}, empty("Loading…"))];
  const tabs = [...TABS].map(([id, [title]]) =>
    html("a", { href: href("tables", name, id), "aria-current": id === tab && "page" }, title),
  );
  let isShown = false;

  return async () => {
    const details = await get("table", { table: name });
    const { table, now_ms } = details;
    fill(
      overview,
      heading([name, badge(table.state)], table.location),
      table.error && failure({ message: table.error }),
      stats({
        Rows: count(table.rows),
        Size: bytes(table.bytes),
        Files: count(table.files),
        Version: count(table.version),
        "Last batch": ago(table.last_batch_ms, now_ms),
      }),
      activityCharts([table], timeRange([table], now_ms)),
    );
    // A tab is loaded once, so that rows do not move while they are being read.
    if (isShown) return;
    isShown = true;
    fill(page, overview, html("nav", { class: "tabs", "aria-label": "Table" }, tabs), content);
    const [, load] = TABS.get(tab) ?? TABS.get("schema");
    fill(content, await load(details, version).catch(failure));
  };
}
