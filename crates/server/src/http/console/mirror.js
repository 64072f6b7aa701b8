// Sets up a mirror: the connection, the choice of tables and options, and the preflight.

import { post } from "./api.js";
import {
  badge,
  bound,
  card,
  code,
  copyable,
  empty,
  failure,
  field,
  grid,
  heading,
  href,
  html,
  muted,
  redraw,
  referenceInput,
  textInput,
} from "./elements.js";
import { plural } from "./format.js";
import { defaultChoices, maskCard, requestOf, settingCard, tableCard } from "./mirror-options.js";

const FIXED_LIST =
  "A publication for a whole schema cannot leave a table out. With a fixed list, each future table is shown as not " +
  "followed, with the SQL that adds it.";

/** What the mirror would do other than create a table, and except for the tables that the user has left out. */
function planNotes({ plan, tables }) {
  const targets = new Set(tables.map(({ table }) => table));
  return plan.filter(({ table, action }) => action !== "create" && (action !== "skip" || targets.has(table)));
}

function preflightCard(result, { exclude }) {
  const { obstacle, is_postgres } = result;
  const fix = obstacle?.sql && [
    html("p", {}, "Run this in the database as an administrator, then check again:"),
    copyable(obstacle.sql),
    is_postgres && exclude.length > 0 && html("p", { class: "muted" }, FIXED_LIST),
  ];
  const notes = planNotes(result);
  const columns = [
    ["Table", (step) => step.table, "name"],
    ["Action", (step) => badge(step.action)],
    ["Reason", (step) => step.reason, "prose"],
  ];
  const isPartial = notes.some(({ action }) => ["skip", "fail"].includes(action));
  const verdict = isPartial
    ? "The mirror can start, but without some tables."
    : "The database's settings and grants allow this mirror.";
  const body = html("div", { class: "body" }, obstacle ? [failure(obstacle), fix] : verdict);
  const condition = obstacle ? "not ready" : isPartial ? "incomplete" : "ready";
  return card(["Preflight", badge(condition)], null, body, notes.length > 0 && grid(columns, notes));
}

function outcomeText({ obstacle, plan }) {
  const copied = new Set(plan.filter(({ action }) => ["create", "copy"].includes(action)).map(({ table }) => table));
  return obstacle ? "The preflight failed." : `${plural(copied.size, "table")} will be copied.`;
}

export function mirrorPage() {
  const choices = defaultChoices();
  /** The last check that listed tables. A failed connection lists none. */
  let listing = { tables: [] };
  /** The last request as JSON, with its result or its error. */
  let answer = {};
  let activity = null;
  const request = () => requestOf(choices, listing.tables);

  async function send(path, label) {
    const body = JSON.stringify(request());
    activity = label;
    redraw();
    const outcome = await post(path, JSON.parse(body)).then((result) => ({ result }), (error) => ({ error }));
    activity = null;
    return { body, ...outcome };
  }

  async function check(event) {
    event.preventDefault();
    if (activity) return;
    answer = await send("mirror/check", "Checking…");
    if (answer.result?.tables.length > 0) listing = { ...answer.result, url: JSON.parse(answer.body).url };
    redraw();
  }

  async function start({ target: { form } }) {
    if (!form.reportValidity()) return;
    const started = await send("mirror/start", "Starting…");
    if (started.error) answer = started;
    else if (form.isConnected) location.hash = href("pipelines", started.result.name);
    redraw();
  }

  function connectionCard() {
    const url = referenceInput({ placeholder: "env:DATABASE_URL", ...bound(choices, "url") });
    const knownName = listing.url === choices.url.trim() && !JSON.parse(answer.body).name && listing.name;
    const name = textInput({ placeholder: knownName || "The database's name", ...bound(choices, "name") });
    const publication = textInput({ placeholder: "Optional", ...bound(choices, "publication") });
    const fields = [
      field("Secret reference", url, code("env:NAME"), " or ", code("file:PATH"), " that holds the database URL on every node"),
      field("Name", name, "Names the pipeline and the namespace of its tables"),
      field("Publication", publication, "PostgreSQL only: one that an administrator made"),
    ];
    return card("Connection", null, html("div", { class: "body fields" }, fields));
  }

  function form() {
    const { tables, is_postgres } = listing;
    const { result, error, body } = answer;
    // The SQL of an earlier choice would grant access to other tables, so it can no longer be copied.
    const isCurrent = body === JSON.stringify(request());
    const preflight = error ? failure(error) : result && preflightCard(result, JSON.parse(body));
    const isReady = isCurrent && result?.obstacle === null;
    const status = activity ?? (isCurrent && result ? outcomeText(result) : "Check the database before starting.");
    const isBusy = activity !== null;
    const buttons = [
      html("button", { class: "action", "aria-disabled": isBusy }, "Check"),
      html("button", { class: "primary", type: "button", disabled: !isReady || isBusy, click: start }, "Start mirror"),
    ];
    return html(
      "form",
      { submit: check },
      connectionCard(),
      tables.length > 0 && [tableCard(choices, tables), maskCard(choices, tables), settingCard(choices, is_postgres)],
      html("div", { "aria-live": "polite", class: !isCurrent && "outdated", inert: !isCurrent }, preflight),
      isReady && html("details", { class: "card" }, html("summary", {}, "Pipeline file"), html("pre", {}, result.file)),
      html("div", { class: "actions" }, muted(status), buttons),
    );
  }

  const view = (_, { session }) => [
    heading("New mirror", "Copy the tables of a PostgreSQL or MySQL database, and keep them in sync"),
    session.is_admin ? form() : empty("Setting up a mirror requires the role admin."),
  ];
  return { view };
}
