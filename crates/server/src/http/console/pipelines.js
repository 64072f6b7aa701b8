// The list of pipelines, and the page of one pipeline.

import { get } from "./api.js";
import { lagCharts } from "./charts.js";
import { nodeName } from "./cluster.js";
import { badge, card, code, empty, grid, heading, href, html, keyed, link, stats, storageStats } from "./elements.js";
import { count, duration, plural, timestamp } from "./format.js";
import { mirrorButtons } from "./mirror-actions.js";
import { copyProgress, isCopying, mirrorStats, sourceCard, stateBadge } from "./mirror-status.js";
import { grouped, pauseButton, problemList, rank, tableLink } from "./problems.js";

const EVENT_CHARS_MAX = 240;

const targetsOf = (pipeline) => pipeline.tables.map((table) => ({ ...table, name: table.table }));
const problemsOf = (pipeline) => grouped(targetsOf(pipeline), pipeline.problems);

function origin({ source, owner, is_foreground }) {
  if (is_foreground) return `${source} · run by a command`;
  return `${source} · ${owner ? `node ${nodeName(owner)}` : "no owner"}`;
}

function largestLag(tables) {
  if (tables.some((table) => table.error && table.lag_seconds === null)) return "unknown";
  const lags = tables.map((table) => table.lag_seconds).filter((lag) => lag !== null);
  return duration(lags.length ? Math.max(...lags) : null);
}

function targetGrid(pipeline) {
  const pending = ["Pending (offsets, files or versions)", (table) => count(table.pending), "number"];
  const copy = ["Copy", (table) => isCopying(table) && copyProgress(table)];
  const columns = [
    ["Table", tableLink, "name"],
    ["State", (table) => stateBadge(table.state === "active" ? (table.source_state ?? "active") : table.state)],
    pipeline.tables.some(isCopying) ? copy : pending,
    ["Lag (events)", (table) => count(table.lag_events), "number"],
    ["Lag (time)", (table) => duration(table.lag_seconds), "number"],
  ];
  const tables = targetsOf(pipeline).sort((a, b) => rank(a.state) - rank(b.state));
  return tables.length ? grid(columns, tables, { keyOf: (table) => table.name }) : empty("No table has received events yet.");
}

function pipelineList(pipelines, context) {
  const tables = pipelines.flatMap((pipeline) => pipeline.tables);
  const none = empty("No pipelines yet. Create one with ", code("tidegate pipeline create"), ".");
  const create = context.session.is_admin && html("a", { class: "action", href: href("mirror") }, "New mirror");
  const cards = pipelines
    .map((pipeline) => [pipeline, problemsOf(pipeline)])
    .sort(([, [a]], [, [b]]) => rank(a?.state) - rank(b?.state))
    .map(([pipeline, problems]) => {
      const title = [link(pipeline.name, "pipelines", pipeline.name), badge(pipeline.state)];
      const note = [origin(pipeline), pipeline.not_followed > 0 && ` · ${plural(pipeline.not_followed, "table")} not followed`];
      return keyed(pipeline.name, card(title, note, problemList(problems, context), targetGrid(pipeline)));
    });
  return [
    heading(["Pipelines", create], "Continuous ingestion, with the state and lag of each table"),
    stats({
      Pipelines: count(pipelines.length),
      "Target tables": count(tables.length),
      "Largest lag": largestLag(tables),
      Errors: count([...pipelines, ...tables].filter(({ error }) => error).length),
    }),
    cards.length ? cards : html("div", { class: "card" }, none),
  ];
}

export const pipelinesPage = {
  load: () => get("pipelines"),
  view: pipelineList,
  problems: (pipelines) => pipelines.flatMap(problemsOf),
};

/** The partitions that lag. Only Kafka sources have partitions. */
export function partitionCard({ rows, count: total }) {
  const columns = [
    ["Table", (row) => row.table],
    ["Topic", (row) => row.topic],
    ["Partition", (row) => row.partition, "number"],
    ["Next offset", (row) => row.next_offset, "number"],
    ["End offset", (row) => row.end_offset, "number"],
    ["Lag (offsets)", (row) => count(row.lag), "number"],
  ];
  const behind = rows.filter((row) => row.lag > 0);
  const others = behind.length < rows.length ? "up to date" : "not shown";
  const note = total > behind.length && `${count(total - behind.length)} of ${count(total)} ${others}`;
  return total > 0 && card("Lag by partition", note, behind.length > 0 && grid(columns, behind));
}

/** Collapses a long text to its beginning. */
function collapsible(text) {
  const preview = text.split("\n", 1)[0].slice(0, EVENT_CHARS_MAX);
  if (preview === text) return text;
  return html("details", {}, html("summary", {}, `${preview} …`), html("pre", { class: "block" }, text));
}

function eventCard(events) {
  const withAddresses = (message) => message.replace(/(?<=node )\d+/g, nodeName);
  const details = ({ kind, code, message, hint }) => [
    code && html("strong", {}, `${code}: `),
    collapsible(kind === "owner" ? withAddresses(message) : message),
    hint && html("div", { class: "muted" }, collapsible(`Hint: ${hint}`)),
  ];
  const columns = [
    ["Time (UTC)", (event) => timestamp(event.time_ms)],
    ["Event", (event) => badge(event.kind)],
    ["Table", (event) => event.table, "name"],
    ["Details", details, "prose"],
    ["By", (event) => event.by],
  ];
  const keyOf = ({ time_ms, table, message }) => `${time_ms} ${table} ${message}`;
  const rows = events.length ? grid(columns, events.toReversed(), { keyOf }) : empty("No events yet.");
  return card("Events", `${plural(events.length, "event")}, latest first`, rows);
}

export function pipelinePage(name) {
  const sourceTables = sourceCard();

  function view({ pipeline, sources, lag, partitions, events, definition, storage, now_ms }, context) {
    const problems = problemsOf(pipeline);
    // A migration can leave dozens of warnings, which would push a mirror's tables out of view.
    const isBelow = (problem) => sources !== null && problem.state === "warned";
    const urgent = problems.filter((problem) => !isBelow(problem));
    const pause = !["paused", "stopped"].includes(pipeline.state) && !pipeline.is_foreground && pauseButton(name, false, context.session);
    const buttons = html("span", { class: "buttons" }, pause, sources && mirrorButtons(pipeline, context.session));
    return [
      heading([name, badge(pipeline.state), buttons], origin(pipeline)),
      problemList(urgent, context),
      stats({
        "Largest lag": largestLag(pipeline.tables),
        ...(sources && mirrorStats(pipeline, sources, problems)),
        ...storageStats(storage),
      }),
      lagCharts(lag, now_ms, pipeline.tables.length > 1 ? "furthest measured table" : `pipeline ${name}`),
      sources?.length
        ? sourceTables(pipeline, sources, context)
        : card("Tables", `largest lag ${largestLag(pipeline.tables)}`, targetGrid(pipeline)),
      problemList(problems.filter(isBelow), context),
      partitionCard(partitions),
      eventCard(events),
      html("details", { class: "card" }, html("summary", {}, "Pipeline file"), html("pre", {}, definition)),
    ];
  }

  return { load: () => get("pipeline", { pipeline: name }), view, problems: ({ pipeline }) => problemsOf(pipeline) };
}
