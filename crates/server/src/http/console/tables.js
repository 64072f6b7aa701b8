// The list of tables, and the page of one table.

import { get } from "./api.js";
import { activityCharts, eventRate, lagCharts, sparkline, throughput, timeRange } from "./charts.js";
import {
  badge,
  card,
  code,
  copyable,
  empty,
  failure,
  filterInput,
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
import { ago, bytes, compact, count, duration, isLogicalView, plural, shownName, timestamp } from "./format.js";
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
  const ofRows = (content) => (table) => !isLogicalView(table.name) && content(table);
  const rejectCount = ({ name, rejects, can_read }) =>
    rejects > 0 && can_read ? link(count(rejects), "tables", name, "rejects") : muted(count(rejects));
  const columns = [
    ["Name", nameLink, "name"],
    ["State", (table) => html("span", { title: table.problems[0]?.message }, conditionBadge(table))],
    ["Rows", ofRows((table) => count(table.rows)), "number"],
    ["Size", ofRows((table) => bytes(table.bytes)), "number"],
    ["Retained", ofRows((table) => bytes(table.storage?.retained_bytes)), "number"],
    ["Lag", ofRows(lagOf), "number"],
    ["Last batch", ofRows((table) => [ago(table.last_batch_ms, now), lastRefresh(table)])],
    ["Pipeline", (table) => pipelinesOf(table, session), "name short"],
    ["Throughput", ofRows((table) => sparkline(throughput([table], range)))],
    ["Rejects", ofRows(rejectCount), "number"],
    ["Version", (table) => count(table.version), "number"],
  ];
  const hasSchemas = tables.some((table) => schemaOf(table) !== "default");
  const groupOf = (table) => hasSchemas && schemaOf(table);
  const keyOf = (table) => table.name;
  return tables.length ? grid(columns, bySchema(tables), { keyOf, groupOf }) : empty("No table matches the filter.");
}

export function tablesPage() {
  const search = { text: "" };

  function view({ tables: all, now_ms, lag }, context) {
    const { problems, session } = context;
    const tables = all.filter((table) => table.name.toLowerCase().includes(search.text.toLowerCase()));
    const range = timeRange(tables, now_ms);
    const filter = filterInput(search, "Filter tables");
    const create = [" Create one with ", code("tidegate table create"), ", or ", link("mirror a database", "mirror"), "."];
    const none = empty("No tables to show.", session.is_admin && create);
    const more = problems.length - PROBLEMS_MAX;
    const rest = more > 0 && html("p", {}, `Not shown: ${plural(more, "further problem")}.`);
    return [
      heading("Tables", "State, lag and throughput of the tables in this lake"),
      healthLine(problems),
      stats({
        Tables: count(tables.length),
        Rows: count(total(tables, "rows")),
        Size: bytes(total(tables, "bytes")),
        ...storageStats(storageOf(tables)),
        "Events per second": compact(eventRate(tables, now_ms)),
      }),
      card("All tables", filter, all.length ? tableGrid(tables, range, now_ms, session) : none),
      html("div", { id: "problems", tabindex: -1 }, problemList(problems.slice(0, PROBLEMS_MAX), context), rest),
      activityCharts(tables, range, lag),
    ];
  }

  return { load: () => get("tables"), view, problems: (_, context) => context.problems };
}

async function schemaTab({ columns, spec, spec_text }) {
  const uses = { key: spec.keys, sequence: spec.sequence_by, partition: spec.partition_by };
  const usesOf = (column) => Object.keys(uses).filter((use) => [uses[use]].flat().includes(column.name));
  const layout = [
    ["Column", (column) => column.name],
    ["Type", (column) => code(column.type)],
    ["Nullable", (column) => (column.nullable ? "yes" : "no")],
    ["Used as", (column) => [usesOf(column).map(badge), column.generated && [badge("generated"), code(column.generated)]]],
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
  const older = oldest > 0 && link("Older", "tables", table.name, "history", oldest);
  return card("History", older, grid(columns, versions, { keyOf: (line) => line.version }));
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
    return html("div", { key: row.join(), class: "reject" }, subject, event !== null && html("pre", { class: "block" }, event));
  });
}

async function rejectsTab({ table, rejects_retention_ms: retention }) {
  const result = await get("rejects", { table: table.name });
  if (result.rows.length === 0) return card("Quarantined events", null, empty("No events are quarantined."));
  const expiry = retention === null ? "They never expire." : `Each expires ${duration(retention / 1000)} after it arrived.`;
  const advice = `${expiry} Correct their cause, for example a column's type, and then apply them again:`;
  const note = result.is_truncated
    ? `the latest ${count(result.rows.length)} of ${count(table.rejects)}`
    : `${rowCount(result)}, latest first`;
  const steps = html("div", { class: "body" }, advice, copyable(`tidegate rejects replay ${table.name}`));
  return card("Quarantined events", note, steps, rejectList(result));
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

function tabLinks({ table, key_ranges }, current, first) {
  const tabLink = ([id, [title]]) => {
    const address = href("tables", table.name, ...(id === first ? [] : [id]));
    return html("a", { key: id, href: address, "aria-current": id === current && "page" }, title);
  };
  const tabs = [...TABS]
    .filter(([id]) => table.can_read || !READERS_TABS.includes(id))
    .filter(([id]) => id !== "ranges" || key_ranges.length > 0)
    .filter(([id]) => id !== "view" || table.view);
  return html("nav", { class: "tabs", "aria-label": "Table" }, tabs.map(tabLink));
}

export function tablePage(name, chosenTab, version) {
  const firstTab = (table) => (table.view ? "view" : "schema");
  const problems = ({ table }) => grouped([{ name, can_read: table.can_read, problems: table.problems }]);
  /** The tab's content, and the commit that it shows. */
  let cached = null;

  async function load() {
    const details = await get("table", { table: name });
    if (isLogicalView(name)) return details;
    const tab = chosenTab ?? firstTab(details.table);
    const commit = `${details.table.version} ${details.table.commits[0]?.time_ms}`;
    if (cached?.commit !== commit || ["jobs", "ranges"].includes(tab)) {
      const [, loadTab] = TABS.get(tab) ?? TABS.get("schema");
      cached = await loadTab(details, version).then(
        (content) => ({ commit, content }),
        (error) => ({ content: failure(error) }),
      );
    }
    return { ...details, tab, content: cached.content };
  }

  function view(details, context) {
    const { table, feeds, now_ms, tab } = details;
    const problemCards = problemList(problems(details), context);
    if (isLogicalView(name)) {
      const title = heading([shownName(name), conditionBadge(table)], "A logical view stores no rows");
      return [title, problemCards, card("Query", null, queryText(details.spec))];
    }

    const writers = table.pipelines.length > 0 && [" · pipeline ", pipelinesOf(table, context.session)];
    const refresh = table.view && details.can_write && html("span", { class: "buttons" }, refreshButton(name));
    return [
      heading([name, conditionBadge(table), refresh], [table.location, writers]),
      problemCards,
      stats({
        Rows: count(table.rows),
        Size: bytes(table.bytes),
        ...storageStats(table.storage),
        ...(table.view ? { Lag: lagOf(table) } : { Files: count(table.files) }),
        Version: count(table.version),
        [table.view ? "Last refresh" : "Last batch"]: ago(table.last_batch_ms, now_ms),
      }),
      tabLinks(details, tab, firstTab(table)),
      html("div", { key: tab }, details.content),
      lineageCard(name, details.lineage, now_ms),
      activityCharts([table], timeRange([table], now_ms)),
      feeds.map((feed) => feedCards(feed, now_ms)),
      expectationCard(details.expectations),
    ];
  }

  return { load, view, problems };
}
