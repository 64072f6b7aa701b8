// The list of tables, and the page of one table.

import { get } from "./api.js";
import { activityCharts, eventRate, lagCharts, sparkline, throughput, timeRange } from "./charts.js";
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
  storageStats,
} from "./elements.js";
import { ago, bytes, compact, count, dataType, duration, isLogicalView, plural, shownName, timestamp } from "./format.js";
import { jobsTab } from "./jobs.js";
import { lineageCard } from "./lineage.js";
import { partitionCard } from "./pipelines.js";
import { grouped, healthLine, pipelineLink, problemList, rank } from "./problems.js";
import { conditionBadge, lastRefresh, queryText, refreshButton, viewTab } from "./views.js";

const PROBLEMS_MAX = 50;

const total = (items, field) => items.reduce((sum, item) => sum + (item[field] ?? 0), 0);

const pipelinesOf = (table, session) =>
  table.pipelines.map(({ name }, index) => [index > 0 && ", ", pipelineLink(name, session)]);

function lagOf(table) {
  if (table.view) return duration(table.view.lag_seconds);
  const lags = table.pipelines.map((pipeline) => pipeline.lag_seconds).filter((lag) => lag !== null);
  return duration(lags.length ? Math.max(...lags) : null);
}

const schemaOf = ({ name }) => shownName(name).split(".").slice(0, -1).join(".") || "default";

/** The name without its schema. It may break after an underscore. */
function nameLink({ name }) {
  const words = name.split(".").at(-1).split(/(?<=_)/);
  const attributes = { href: href("tables", name), "aria-label": shownName(name), title: shownName(name) };
  return html("a", attributes, words.map((word) => [word, html("wbr")]));
}

/** Keeps each schema together. The worst schema comes first, and its worst table. */
function bySchema(tables) {
  const worstFirst = tables.toSorted(
    (a, b) => rank(a.condition) - rank(b.condition) || shownName(a.name).localeCompare(shownName(b.name)),
  );
  return [...Map.groupBy(worstFirst, schemaOf).values()].flat();
}

function storageOf(tables) {
  const known = tables.map((table) => table.storage);
  const fields = ["live_bytes", "retained_bytes", "growth_bytes_per_day"];
  return known.every(Boolean) ? Object.fromEntries(fields.map((field) => [field, total(known, field)])) : null;
}

function tableGrid(tables, range, now, session) {
  const rejects = (table) =>
    total(
      table.commits.filter((commit) => commit.time_ms >= range.start),
      "quarantined",
    );
  const ofRows = (content) => (table) => !isLogicalView(table.name) && content(table);
  const rejectCount = (table) =>
    rejects(table) ? link(count(rejects(table)), "tables", table.name, "rejects") : muted("0");
  const columns = [
    ["Name", nameLink, "name"],
    ["State", (table) => html("span", { title: table.problems[0]?.message }, conditionBadge(table))],
    ["Rows", ofRows((table) => count(table.rows)), "number"],
    ["Size", ofRows((table) => bytes(table.bytes)), "number"],
    ["Retained", ofRows((table) => bytes(table.storage?.retained_bytes)), "number"],
    ["Lag", ofRows(lagOf), "number"],
    ["Last batch", ofRows((table) => [ago(table.last_batch_ms, now), lastRefresh(table)])],
    ["Pipeline", (table) => pipelinesOf(table, session), "name"],
    ["Throughput", ofRows((table) => sparkline(throughput([table], range)))],
    ["Rejects", ofRows(rejectCount), "number"],
    ["Version", (table) => count(table.version), "number"],
  ];
  const hasSchemas = tables.some((table) => schemaOf(table) !== "default");
  const groupOf = (table) => hasSchemas && schemaOf(table);
  return tables.length ? grid(columns, bySchema(tables), undefined, groupOf) : empty("No table matches the filter.");
}

export function tablesPage(page) {
  let latest = null;
  const health = html("div");
  const totals = html("div");
  const [problems, overview, list] = [html("div"), html("div"), html("div", {}, empty("Loading…"))];
  const filter = html("input", {
    type: "search",
    placeholder: "Filter tables",
    "aria-label": "Filter tables",
    input: draw,
  });
  fill(
    page,
    heading("Tables", "State, lag and throughput of the tables in this lake"),
    health,
    totals,
    card("All tables", filter, list),
    problems,
    overview,
  );

  function draw() {
    if (!latest) return;
    const tables = latest.tables.filter((table) => table.name.toLowerCase().includes(filter.value.toLowerCase()));
    const range = timeRange(tables, latest.now_ms);
    const summary = stats({
      Tables: count(tables.length),
      Rows: count(total(tables, "rows")),
      Size: bytes(total(tables, "bytes")),
      ...storageStats(storageOf(tables)),
      "Events per second": compact(eventRate(tables, latest.now_ms)),
    });
    fill(totals, summary);
    fill(overview, activityCharts(tables, range, latest.lag));
    const mirror = latest.session.is_admin && [", or ", link("mirror a database", "mirror")];
    const none = empty("No tables to show. Create one with ", code("tidegate table create"), mirror, ".");
    fill(list, latest.tables.length ? tableGrid(tables, range, latest.now_ms, latest.session) : none);
  }

  return async (context) => {
    const more = context.problems.length - PROBLEMS_MAX;
    const rest = more > 0 && html("p", {}, `Not shown: ${plural(more, "further problem")}.`);
    fill(health, healthLine(context.problems, problems));
    fill(problems, problemList(context.problems.slice(0, PROBLEMS_MAX), context), rest);
    latest = { ...(await get("tables")), session: context.session };
    draw();
    return context.problems;
  };
}

async function schemaTab({ columns, spec, spec_text }) {
  const uses = { key: spec.keys, sequence: spec.sequence_by, partition: spec.partition_by };
  const usesOf = (column) => Object.keys(uses).filter((use) => [uses[use]].flat().includes(column.name));
  const layout = [
    ["Column", (column) => column.name],
    ["Type", (column) => code(dataType(column.type))],
    // A NULL key is rejected, whatever the Delta schema allows.
    ["Nullable", (column) => (column.nullable && !usesOf(column).includes("key") ? "yes" : "no")],
    ["Used as", (column) => usesOf(column).map(badge)],
  ];
  return [
    card("Schema", plural(columns.length, "column"), grid(layout, columns)),
    html(
      "details",
      { class: "card" },
      html("summary", {}, "Table spec"),
      html("pre", {}, spec_text),
    ),
  ];
}

async function rowsTab({ table }) {
  const result = await get("rows", { table: table.name, version: table.version });
  const note = `${count(result.rows.length)} of ${plural(table.rows, "row")} in version ${table.version}`;
  return card("Sample rows", note, result.rows.length ? resultGrid(result) : empty("The table has no rows."));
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

/** Each event is shown below its details, because a column for it would not fit the window. */
function rejectList({ columns, rows }) {
  return rows.map((row) => {
    const { reason, event, ...details } = Object.fromEntries(columns.map(({ name }, index) => [name, row[index]]));
    const detail = ([name, value]) => value !== null && html("div", {}, muted(name), " ", value);
    const subject = html("div", { class: "subject" }, badge(reason), Object.entries(details).map(detail));
    return html("div", { class: "reject" }, subject, event !== null && html("pre", { class: "block" }, event));
  });
}

async function rejectsTab({ table }) {
  const result = await get("rejects", { table: table.name });
  const rows = result.rows.length ? rejectList(result) : empty("No events are quarantined.");
  return card("Quarantined events", rowCount(result), rows);
}

const feedCards = (feed, now) => [lagCharts(feed.lag, now, `pipeline ${feed.name}`), partitionCard(feed.partitions)];

function expectationCard({ batches, rules }) {
  const share = ({ passed, failed }) => (failed ? `${compact((100 * failed) / (passed + failed))}%` : muted("0%"));
  const columns = [
    ["Rule", ([name]) => name],
    ["Passed", ([, counts]) => count(counts.passed), "number"],
    ["Failed", ([, counts]) => html("span", { class: counts.failed > 0 && "warning" }, count(counts.failed)), "number"],
    ["Share failed", ([, counts]) => share(counts), "number"],
  ];
  const [rows, note] = [Object.entries(rules), batches === 1 ? "batch" : `${count(batches)} batches`];
  return rows.length > 0 && card("Expectations", `rows in the last ${note}`, grid(columns, rows));
}

async function rangesTab({ key_ranges: ranges, can_read }) {
  const hasOwners = ranges.some((range) => range.owner !== null);
  const columns = [
    ["Range", (range) => count(ranges.indexOf(range) + 1)],
    can_read && ["Last key", (range) => (range.last_key === null ? muted("no limit") : code(range.last_key))],
    hasOwners && ["Owner", (range) => html("span", { title: `Node ${range.owner}` }, range.owner_endpoint)],
    ["Keys (estimated)", (range) => count(range.keys), "number"],
    ["Index size", (range) => bytes(range.index_bytes), "number"],
    ["Index runs", (range) => count(range.index_runs), "number"],
  ];
  const rows = ranges.length ? grid(columns.filter(Boolean), ranges) : empty("The table is not divided.");
  return card("Key ranges", plural(ranges.length || 1, "range"), rows);
}

const TABS = new Map([
  ["view", ["View", viewTab]],
  ["schema", ["Schema", schemaTab]],
  ["rows", ["Rows", rowsTab]],
  ["history", ["History", historyTab]],
  ["changes", ["Changes", changesTab]],
  ["rejects", ["Rejects", rejectsTab]],
  ["jobs", ["Jobs", jobsTab]],
  ["ranges", ["Key ranges", rangesTab]],
]);
const READERS_TABS = ["rows", "changes", "rejects"];

function showLogicalView(page, { table, spec }, context) {
  const problems = grouped([table]);
  const title = heading([shownName(table.name), conditionBadge(table)], "A logical view stores no rows");
  fill(page, title, problemList(problems, context), card("Query", null, queryText(spec)));
  return problems;
}

export function tablePage(page, name, chosenTab, version) {
  const [overview, content] = [html("div"), html("div", {}, empty("Loading…"))];
  const activity = html("div");
  // The button outlasts redraws, so that it stays disabled during a long refresh.
  const refresh = html("span", { class: "buttons" }, refreshButton(name));
  let shownVersion = null;

  return async (context) => {
    const details = await get("table", { table: name });
    const { table, feeds, expectations, now_ms } = details;
    if (isLogicalView(name)) return showLogicalView(page, details, context);
    const firstTab = table.view ? "view" : "schema";
    const tab = chosenTab ?? firstTab;
    const tabLink = ([id, [title]]) =>
      html("a", { href: href("tables", name, ...(id === firstTab ? [] : [id])), "aria-current": id === tab && "page" }, title);
    const problems = grouped([{ name, problems: table.problems }]);
    const writers = table.pipelines.length > 0 && [" · pipeline ", pipelinesOf(table, context.session)];
    fill(
      overview,
      heading([name, conditionBadge(table), table.view && details.can_write && refresh], [table.location, writers]),
      problemList(problems, context),
      stats({
        Rows: count(table.rows),
        Size: bytes(table.bytes),
        ...storageStats(table.storage),
        ...(table.view ? { Lag: lagOf(table) } : { Files: count(table.files) }),
        Version: count(table.version),
        [table.view ? "Last refresh" : "Last batch"]: ago(table.last_batch_ms, now_ms),
      }),
    );
    fill(
      activity,
      lineageCard(name, details.lineage, now_ms),
      activityCharts([table], timeRange([table], now_ms)),
      feeds.map((feed) => feedCards(feed, now_ms)),
      expectationCard(expectations),
    );
    // Other tabs are loaded once, so that rows do not move while they are being read.
    const isLive = tab === "jobs" || tab === "ranges" || (tab === "view" && shownVersion !== table.version);
    const isShown = shownVersion !== null;
    if (isShown && !isLive) return problems;
    const tabs = [...TABS]
      .filter(([id]) => details.can_read || !READERS_TABS.includes(id))
      .filter(([id]) => id !== "ranges" || details.key_ranges.length > 0)
      .filter(([id]) => id !== "view" || table.view)
      .map(tabLink);
    if (!isShown) fill(page, overview, html("nav", { class: "tabs", "aria-label": "Table" }, tabs), content, activity);
    shownVersion = table.version;
    const [, load] = TABS.get(tab) ?? TABS.get("schema");
    fill(content, await load(details, version).catch(failure));
    return problems;
  };
}
