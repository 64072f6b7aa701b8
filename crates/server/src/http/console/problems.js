// Problems of tables and pipelines, with the actions that an operator can take on them.

import { post } from "./api.js";
import { badge, html, link, muted, toneOf } from "./elements.js";
import { ago, count, plural, timestamp } from "./format.js";
import { action, taskButton } from "./tasks.js";

const words = (text) => text.split(/\s+/);

const ORDER = words(`quarantined unreadable failing blocked different stopped paused starting waiting accepted lagging warned unknown
  dropping stale`);
/** Warnings that personal data is exposed, or that rows are missing or wrong. */
const HARMFUL = words(`ERASURE_INCOMPLETE HIDDEN_VALUES_STORED NEW_CLEAR_COLUMN REVEALING_ROW_ID
  COMPACTED_DELETES DOCUMENT_MOVED FILES_SKIPPED HISTORY_GAP QUARANTINED_EVENTS SOURCE_COLUMN_DIVERGED
  UNRESOLVED_VALUES VIEW_FAILED`);
/** Warnings that leave the rows correct. */
const NOTICES = words("COLUMN_CHANGED COSTLY_COMMITS FEED_NOT_PORTABLE READER_FEATURE STREAMS_INTERRUPTED UNUSED_SETTING");
const NAMES_MAX = 4;
const BRIEF_MAX = 3;

export const rank = (state) => (ORDER.includes(state) ? ORDER.indexOf(state) : ORDER.length);
const harm = ({ code }) => HARMFUL.includes(code) - NOTICES.includes(code);

export function pauseButton(pipeline, isPaused, session) {
  const [label, path] = isPaused ? ["Resume", "pipeline/resume"] : ["Pause", "pipeline/pause"];
  return session.can_operate && action(label, path, { pipeline });
}

export const tableLink = ({ name, has_page }) => (has_page ? link(name, "tables", name) : html("span", {}, name));
export const pipelineLink = (name, session) => (session.can_monitor ? link(name, "pipelines", name) : name);

/** Omits the warnings that only repeat the state of a view. */
function distinct(problems) {
  const hasState = problems.some(({ state }) => ["failing", "blocked", "waiting"].includes(state));
  return problems.filter(({ code }) => !hasState || !["VIEW_FAILED", "VIEW_WAITING"].includes(code));
}

/** Merges the problems with one cause: the same message, or the same warning code. The most harmful come first. */
export function grouped(tables, ofPipelines = []) {
  const groups = new Map();
  function add(problem, table) {
    const key = JSON.stringify([problem.state, problem.pipeline, problem.code ?? problem.message]);
    if (!groups.has(key)) groups.set(key, { ...problem, key, tables: [], cases: [] });
    const group = groups.get(key);
    if (table && group.tables.at(-1) !== table) group.tables.push(table);
    if (!problem.code) return;
    group.cases.push({ ...problem, tables: table ? [table] : [] });
    group.since_ms = Math.min(group.since_ms, problem.since_ms);
  }
  for (const problem of ofPipelines) add(problem);
  for (const table of tables) for (const problem of distinct(table.problems)) add(problem, table);
  return [...groups.values()].sort((a, b) => rank(a.state) - rank(b.state) || harm(b) - harm(a));
}

/** The problems that concern a table or a pipeline that `shown` does not. */
export function without(groups, shown) {
  const subjects = ({ state, pipeline, tables }) =>
    (tables.length ? tables : [{}]).map(({ name }) => JSON.stringify([state, pipeline, name]));
  const known = new Set(shown.flatMap(subjects));
  return groups.filter((problem) => !subjects(problem).some((key) => known.has(key)));
}

function subject({ state, code, tables, pipeline }, session) {
  const more = tables.length - NAMES_MAX;
  return [
    badge(NOTICES.includes(code) ? "notice" : state),
    tables.slice(0, NAMES_MAX).map(tableLink),
    more > 0 && muted(`and ${count(more)} more`),
    pipeline && muted("pipeline ", pipelineLink(pipeline, session)),
  ];
}

export const RECOPY_EFFECT =
  "Current rows that only the lake has are removed, or closed in a history table. First copy those that you need to another table.";

/** The button that takes the remedy of a stopped table or mirror. */
function continueButton({ message, hint, remedy, pipeline }, session) {
  const { table, code, source } = remedy ?? {};
  if (remedy?.action === "acknowledge" && session.can_operate) {
    const effect = "Its rows can then differ from their source. This accepts only what the message names.";
    const done = pipeline ? `${table} continues with its next attempt.` : `Submit the batch for ${table} again.`;
    const question = `Continue ${table} despite this?\n\n${message}\n\n${effect}\n\nHint: ${hint}`;
    return action("Accept and continue", "table/acknowledge", { table }, { codes: [code], accepts: true }, { question, done });
  }

  if (remedy?.action !== "recopy" || source || !session.is_admin) return null;
  const [label, body, subject] = table ? ["Copy again", { table }, table] : ["Copy all again", {}, `every table of ${pipeline}`];
  const question = `Replace the rows of ${subject} with those of the database that its URL now names? ${RECOPY_EFFECT}\n\nHint: ${hint}`;
  return action(label, "pipeline/recopy", { pipeline }, body, { question });
}

function remedyButton(problem, session) {
  const { state, code, pipeline, tables } = problem;
  if (state === "paused") return pauseButton(pipeline, true, session);
  if (state === "failing") return continueButton(problem, session);
  if (!code || !session.can_operate) return null;
  if (pipeline) return action("Acknowledge", "pipeline/acknowledge", { pipeline }, { codes: [code] });
  return taskButton("Acknowledge", async () => {
    for (const { name } of tables) await post("table/acknowledge", { codes: [code] }, { table: name });
  });
}

/** The message, with a link to the rejects for those who may read them. */
function cause({ code, message, tables: [table] }) {
  const hasRejects = code === "QUARANTINED_EVENTS" && table?.can_read;
  return [message, hasRejects && [" · ", link("Show the rejects", "tables", table.name, "rejects")]];
}

/** A problem's first message, above its other ones, which are collapsed. */
function causes(problem) {
  const { cases, tables } = problem;
  if (cases.length < 2) return html("p", {}, cause(problem));
  const [first, ...others] = cases.map((one) => html("p", {}, tables.length > 1 && `${one.tables[0].name}: `, cause(one)));
  return [first, html("details", {}, html("summary", {}, `${count(others.length)} more with this cause`), others)];
}

/** One line about all tables and pipelines. Its button moves to the element with the id `problems`. */
export function healthLine(groups) {
  const subjects = new Map();
  for (const { state, tables, pipeline } of groups.filter(({ code }) => !code)) {
    const names = tables.length ? tables.map(({ name }) => name) : [`pipeline ${pipeline}`];
    subjects.set(state, new Set([...(subjects.get(state) ?? []), ...names]));
  }
  const parts = [...subjects].map(([state, names]) => [badge(state), names.size > 1 ? count(names.size) : [...names]]);
  const warnings = groups.filter(({ code }) => code);
  const isWarned = warnings.some((warning) => harm(warning) >= 0);
  if (!parts.length && !isWarned) parts.push([badge("healthy"), "Nothing that you may see is failing or overdue"]);
  if (warnings.length) parts.push([badge(isWarned ? "warned" : "notice"), plural(warnings.length, "cause")]);
  const click = () => document.querySelector("#problems").focus();
  const show = groups.length > 0 && html("button", { class: "action", click }, "Details");
  return html("div", { class: "card subject health", "aria-label": "Health" }, parts.map((part) => html("span", {}, part)), show);
}

/** Each problem with its cause, hint, start time and remedy. */
export function problemList(groups, { session, now }) {
  return groups.map((problem) => {
    const { since_ms, hint } = problem;
    const since = since_ms !== null && muted(`since ${timestamp(since_ms)} UTC (${ago(since_ms, now)})`);
    return html(
      "div",
      { key: problem.key, class: `problem ${harm(problem) < 0 ? "muted" : toneOf(problem.state)}` },
      html("div", { class: "subject" }, subject(problem, session), since, remedyButton(problem, session)),
      causes(problem),
      hint && html("p", { class: "muted" }, `Hint: ${hint}`),
    );
  });
}

/** One line for each of the worst problems, for pages that are about something else. */
export function problemSummary(groups, { session }) {
  const line = (problem) =>
    html("li", { key: problem.key }, subject(problem, session), html("span", { class: "cause", title: problem.message }, cause(problem)));
  const rest = groups.length > BRIEF_MAX && html("li", {}, link(`Show all ${count(groups.length)} problems`, "tables"));
  const attributes = { class: "card summary", "aria-label": "Needs attention" };
  return groups.length > 0 && html("ul", attributes, groups.slice(0, BRIEF_MAX).map(line), rest);
}
