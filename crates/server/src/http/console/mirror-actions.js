// The buttons of a mirror's page. Each is shown only to a role that may use it.

import { post } from "./api.js";
import { bound, code, href, html, muted, redraw } from "./elements.js";
import { plural } from "./format.js";
import { RECOPY_EFFECT } from "./problems.js";
import { action, taskButton } from "./tasks.js";

const canDrop = (pipeline, session) => session.is_admin && !pipeline.is_foreground;
/** A command's file and flags decide what it mirrors, so only a stored mirror can be edited. */
const canEdit = (pipeline, session) => canDrop(pipeline, session) && pipeline.state !== "stopped";
const canVerify = (pipeline, session) => session.can_operate && ["running", "degraded"].includes(pipeline.state);

/** These operations restart the mirror, which matters only during a copy. */
function restartNote({ tables }) {
  const isCopying = tables.some((table) => table.source_state === "copying");
  return isCopying ? "\n\nA copy is running. If it cannot resume, as for a history table or one without a key, it starts over." : "";
}

function verifyButton(label, pipeline, table) {
  const done = `${table ?? "Every followed table"} will be compared with its source. See the column "Last equal".`;
  const question = restartNote(pipeline) && `Verify now?${restartNote(pipeline)}`;
  return action(label, "pipeline/verify", { pipeline: pipeline.name }, { table }, { question, done });
}

const warningNotes = (warnings) => warnings.map((warning) => (warning ? `\n\nWarning: ${warning}.` : "")).join("");

async function exclude(pipeline, source, note) {
  const { warnings } = await post("pipeline/select", { exclude: [source], dry_run: true }, { pipeline });
  const question = `Stop mirroring ${source}? Its tables keep their rows, and get no more changes.`;
  if (confirm(question + warningNotes(warnings) + note)) await post("pipeline/select", { exclude: [source] }, { pipeline });
}

/** Previews the clean-up, and drops only the tables that the user has seen. */
async function clean(pipeline, note) {
  const droppedIn = (result) => result.tables.filter((table) => table.dropped);
  const plan = await post("pipeline/clean", {}, { pipeline });
  if (plan.warnings === 0 && plan.tables.length === 0) return "There are no warnings and no retired tables.";
  const names = droppedIn(plan).map(({ table }) => table);
  const drops = names.length ? `, and delete these retired tables with their files?\n\n${names.join(", ")}` : "?";
  const dependents = warningNotes(plan.tables.map((table) => table.dependents_warning));
  if (!confirm(`Acknowledge ${plural(plan.warnings, "warning")}${drops}${dependents}${note}`)) return null;
  const result = await post("pipeline/clean", { table_ids: droppedIn(plan).map(({ id }) => id) }, { pipeline });
  const summary = `Acknowledged ${plural(result.warnings, "warning")}, and dropped ${plural(droppedIn(result).length, "table")}.`;
  const causes = result.tables.filter(({ error }) => error).map(({ table, error }) => `${table}: ${error.message}`);
  if (causes.length) throw Object.assign(new Error(`${summary} These tables failed:`), { causes });
  return [summary, result.tables.map(({ table, kept_reason }) => kept_reason && ` Kept ${table}, because ${kept_reason}.`)];
}

async function drop(pipeline) {
  const effect = "Its tables keep their rows, but get no more changes. In PostgreSQL, its replication slot is removed.";
  if (!confirm(`Drop the mirror ${pipeline}? ${effect}`)) return;
  try {
    await post("pipeline/drop", {}, { pipeline });
  } catch (error) {
    const offer = "Drop it anyway? It stays listed with a warning until its slot is removed.";
    if (!confirm(`${error.message}\n\n${offer}`)) throw error;
    await post("pipeline/drop", { force: true }, { pipeline });
  }
  location.hash = href("pipelines");
}

export const mirrorButtons = (pipeline, session) => [
  canVerify(pipeline, session) && verifyButton("Verify all", pipeline),
  session.is_admin && taskButton("Clean up", () => clean(pipeline.name, restartNote(pipeline))),
  canDrop(pipeline, session) && taskButton("Drop mirror", () => drop(pipeline.name)),
];

const inclusionQuestion = (source) =>
  `Copy ${source} into the lake, and follow its changes? Its columns are stored in clear text, unless the pipeline file masks them.`;

export function sourceButtons(pipeline, { source, table, state, is_selectable }, session) {
  const change = (label, path, body, question) =>
    action(label, path, { pipeline: pipeline.name }, body, { question: question + restartNote(pipeline) });
  const recopy = `Read all rows of ${source} again? ${table} stays readable meanwhile. ${RECOPY_EFFECT}`;
  // The copy of one table cannot start while the whole mirror fails.
  const canRecopy = session.is_admin && !pipeline.error && ["following", "comparing", "failed"].includes(state);
  const canExclude = canEdit(pipeline, session) && !["excluded", "retired"].includes(state);
  return html(
    "span",
    { class: "buttons" },
    canVerify(pipeline, session) && state === "following" && verifyButton("Verify", pipeline, table),
    canRecopy && change("Copy again", "pipeline/recopy", { table, source }, recopy),
    canExclude && taskButton("Exclude", () => exclude(pipeline.name, source, restartNote(pipeline))),
    canEdit(pipeline, session) && is_selectable && change("Include", "pipeline/select", { add: [source] }, inclusionQuestion(source)),
  );
}

/** Returns the function that draws the control which adds a table. The database is asked for its tables only on request. */
export function addTableControl() {
  const choice = { sources: [], source: "" };

  function offer(sources) {
    Object.assign(choice, { sources, source: sources[0] });
    redraw();
  }

  async function choose(pipeline) {
    const { sources } = await post("pipeline/unselected", {}, { pipeline });
    offer(sources);
    return sources.length === 0 && "The mirror already selects every table of its database.";
  }

  async function add(pipeline, source) {
    if (!confirm(inclusionQuestion(source))) return null;
    await post("pipeline/select", { add: [source] }, { pipeline });
    offer([]);
    return `${source} was added to the pipeline file.`;
  }

  return ({ name, is_foreground, state }) => {
    if (is_foreground || state === "stopped") {
      const flags = [code("--tables"), " or ", code("--exclude")];
      const edit = ["To change the tables, restart the command with an edited file, ", flags, ". "];
      return muted(edit, "To drop the mirror, stop it and run ", code(`tidegate pipeline drop ${name}`), ".");
    }
    if (choice.sources.length === 0) {
      return [muted("Mirror another table of this database"), taskButton("Add table", () => choose(name))];
    }
    const options = choice.sources.map((source) => html("option", { value: source }, source));
    const cancel = html("button", { class: "action", click: () => offer([]) }, "Cancel");
    return [
      html("select", { "aria-label": "Table to add", autofocus: true, ...bound(choice, "source") }, options),
      html("span", { class: "buttons" }, cancel, taskButton("Add", () => add(name, choice.source))),
    ];
  };
}
