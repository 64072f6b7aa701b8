// Problems of tables and pipelines, with the actions that an operator can take on them.

import { post } from "./api.js";
import { badge, failure, fill, html, link, muted, toneOf } from "./elements.js";
import { ago, count, timestamp } from "./format.js";

const ORDER = "quarantined unreadable failing different stopped paused starting lagging warned unknown dropping".split(" ");
const NAMES_MAX = 4;
const BRIEF_MAX = 3;

export const rank = (state) => (ORDER.includes(state) ? ORDER.indexOf(state) : ORDER.length);

/** A button that runs `work`, shows its error or the message that it returns, and then reloads the page's data. */
export function taskButton(label, work) {
  const notice = document.querySelector("#notice");
  const show = (content) => fill(notice, content, html("button", { class: "action", click: () => fill(notice) }, "Close"));
  async function click() {
    button.disabled = true;
    fill(notice);
    try {
      const message = await work();
      if (message) show(html("div", { class: "card confirmation", role: "status" }, message));
    } catch (error) {
      show(failure(error));
    }
    button.disabled = false;
    dispatchEvent(new Event("changed"));
  }
  const button = html("button", { class: "action", click }, label);
  return button;
}

/**
 * A button that posts a change. The user must confirm `question`, `check` throws if the response shows that the change
 * had no effect, and `done` is shown otherwise.
 */
export function action(label, path, parameters, body = {}, { question, check, done } = {}) {
  return taskButton(label, async () => {
    if (question && !confirm(question)) return null;
    await post(path, body, parameters).then(check);
    return done;
  });
}

export function pauseButton(pipeline, isPaused, session) {
  const [label, path] = isPaused ? ["Resume", "pipeline/resume"] : ["Pause", "pipeline/pause"];
  return session.can_operate && action(label, path, { pipeline });
}

export const tableLink = ({ name, has_page }) => (has_page ? link(name, "tables", name) : html("span", {}, name));
export const pipelineLink = (name, session) => (session.can_monitor ? link(name, "pipelines", name) : name);

/** Merges the problems that tables share with each other or with their pipeline. The worst come first. */
export function grouped(tables, ofPipelines = []) {
  const groups = new Map();
  function add(problem, table) {
    // Each table's warnings are acknowledged separately.
    const key = JSON.stringify([problem.state, problem.pipeline, problem.message, problem.code && table?.name]);
    if (!groups.has(key)) groups.set(key, { ...problem, tables: [] });
    if (table) groups.get(key).tables.push(table);
  }
  for (const problem of ofPipelines) add(problem);
  for (const table of tables) for (const problem of table.problems) add(problem, table);
  return [...groups.values()].sort((a, b) => rank(a.state) - rank(b.state));
}

/** The problems that concern a table or a pipeline that `shown` does not. */
export function without(groups, shown) {
  const subjects = ({ state, pipeline, tables }) =>
    (tables.length ? tables : [{}]).map(({ name }) => JSON.stringify([state, pipeline, name]));
  const known = new Set(shown.flatMap(subjects));
  return groups.filter((problem) => !subjects(problem).some((key) => known.has(key)));
}

function subject({ state, tables, pipeline }, session) {
  const more = tables.length - NAMES_MAX;
  return [
    badge(state),
    tables.slice(0, NAMES_MAX).map(tableLink),
    more > 0 && muted(`and ${count(more)} more`),
    pipeline && muted("pipeline ", pipelineLink(pipeline, session)),
  ];
}

function remedy({ state, code, pipeline, tables }, session) {
  if (state === "paused") return pauseButton(pipeline, true, session);
  if (!code || !session.can_operate) return null;
  return pipeline
    ? action("Acknowledge", "pipeline/acknowledge", { pipeline }, { codes: [code] })
    : action("Acknowledge", "table/acknowledge", { table: tables[0].name }, { codes: [code] });
}

/** The message, with a link in place of the command that lists the rejects. */
function cause({ code, message, tables: [table] }) {
  if (code !== "QUARANTINED_EVENTS" || !table || table.has_page === false) return message;
  const text = message.replace(/; `tidegate rejects [^`]*` lists them/, "");
  return [text, " · ", link("Show the rejects", "tables", table.name, "rejects")];
}

/** Each problem with its cause, hint, start time and remedy. */
export function problemList(groups, { session, now }) {
  return groups.map((problem) => {
    const { since_ms, hint } = problem;
    const since = since_ms !== null && muted(`since ${timestamp(since_ms)} UTC (${ago(since_ms, now)})`);
    return html(
      "div",
      { class: `problem ${toneOf(problem.state)}` },
      html("div", { class: "subject" }, subject(problem, session), since, remedy(problem, session)),
      html("p", {}, cause(problem)),
      hint && html("p", { class: "muted" }, `Hint: ${hint}`),
    );
  });
}

/** One line for each of the worst problems, for pages that are about something else. */
export function problemSummary(groups, { session }) {
  const line = (problem) =>
    html("li", {}, subject(problem, session), html("span", { class: "cause", title: problem.message }, cause(problem)));
  const rest = groups.length > BRIEF_MAX && html("li", {}, link(`Show all ${count(groups.length)} problems`, "tables"));
  const attributes = { class: "card summary", "aria-label": "Needs attention" };
  return groups.length > 0 && html("ul", attributes, groups.slice(0, BRIEF_MAX).map(line), rest);
}
