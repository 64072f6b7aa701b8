// Sets up a mirror: the connection, its preflight, and the choice of tables.

import { post } from "./api.js";
import { badge, card, code, empty, failure, fill, grid, heading, href, html, muted } from "./elements.js";
import { count, plural } from "./format.js";

/** Puts each statement on its own line. */
const lines = (sql) => sql.replace(/\/\*.*?\*\/|'[^']*'|"[^"]*"|`[^`]*`|; /g, (text) => (text === "; " ? ";\n" : text));

function preflightCard({ obstacle }) {
  const fix = obstacle?.sql && [
    html("p", {}, "Run this in the database as an administrator, then check again:"),
    html("pre", { class: "block" }, lines(obstacle.sql)),
  ];
  const result = obstacle ? [failure(obstacle), fix] : "The database's settings and grants allow this mirror.";
  return card(["Preflight", badge(obstacle ? "not ready" : "ready")], null, html("div", { class: "body" }, result));
}

/** The tables of the database. `choose` receives the chosen names, or null for the whole default schema. */
function tableCard(tables, isWhole, choose) {
  const checkbox = (checked, change, label) => html("input", { type: "checkbox", checked, change, "aria-label": label });
  const boxes = new Map(tables.map(({ source, table }) => [source, checkbox(table !== null, pick, source)]));
  const whole = checkbox(isWhole, () => (whole.checked ? choose(null) : pick()));
  const all = checkbox(tables.every(({ table }) => table !== null), pickAll, "Select all");

  function pick() {
    const chosen = [...boxes.keys()].filter((source) => boxes.get(source).checked);
    [whole.checked, all.checked] = [false, chosen.length === boxes.size];
    choose(chosen);
  }

  function pickAll() {
    for (const box of boxes.values()) box.checked = all.checked;
    pick();
  }

  const columns = [
    [all, ({ source }) => boxes.get(source), "narrow"],
    ["Source", ({ source }) => source],
    ["Target", ({ table, exists }) => [table, exists && [" ", badge("exists")]]],
    ["Key", ({ keys }) => code(keys.join(", "))],
    ["Rows (estimate)", ({ rows }) => count(rows || null), "number"],
  ];
  const note = html("label", {}, whole, " All tables of the default schema, including future ones");
  return card("Tables", note, html("div", { class: "result" }, grid(columns, tables)));
}

function mirrorForm() {
  let chosen = null;
  const input = (attributes) => html("input", { autocomplete: "off", spellcheck: "false", input: outdate, ...attributes });
  // The pattern keeps a pasted URL, with its password, from being sent.
  const url = input({
    required: true,
    pattern: "(env|file):(?!.*://).+",
    title: "env:NAME or file:PATH",
    placeholder: "env:DATABASE_URL",
  });
  const [name, publication] = [input({ placeholder: "The database's name" }), input({ placeholder: "Optional" })];
  const [preflight, tables, file, status] = [html("div", { "aria-live": "polite" }), html("div"), html("div"), muted()];
  const startButton = html("button", { class: "primary", type: "button", disabled: true, click: start }, "Start mirror");
  const field = (label, control, ...help) => html("div", {}, html("label", {}, label, control), muted(help));
  const fields = html(
    "div",
    { class: "body fields" },
    field("Secret reference", url, code("env:NAME"), " or ", code("file:PATH"), " that holds the database URL on every node"),
    field("Name", name, "Names the pipeline and the namespace of its tables"),
    field("Publication", publication, "PostgreSQL only: one that an administrator made"),
  );
  const actions = html("div", { class: "actions" }, status, html("button", { class: "action" }, "Check"), startButton);
  const controls = html("fieldset", {}, card("Connection", null, fields), preflight, tables, file, actions);
  const form = html("form", { submit: check }, controls);
  url.addEventListener("input", () => {
    chosen = null;
    for (const part of [preflight, tables]) fill(part);
  });

  function outdate() {
    startButton.disabled = true;
    preflight.className = "outdated";
    fill(file);
    fill(status, "Check the database before starting.");
  }

  function choose(names) {
    chosen = names;
    outdate();
    if (!names) form.requestSubmit();
  }

  /** Returns the response, or shows the error. */
  async function send(path, activity) {
    const text = (control) => control.value.trim() || null;
    controls.disabled = true;
    fill(status, activity);
    try {
      return await post(path, { url: text(url), name: text(name), publication: text(publication), tables: chosen });
    } catch (error) {
      outdate();
      fill(preflight, failure(error));
      return null;
    } finally {
      controls.disabled = false;
      preflight.className = "";
    }
  }

  async function check(event) {
    event.preventDefault();
    const result = await send("mirror/check", "Checking…");
    if (!result) return;
    const selected = result.tables.filter(({ table }) => table !== null).length;
    name.value = result.name;
    fill(preflight, preflightCard(result));
    fill(tables, result.tables.length > 0 && tableCard(result.tables, chosen === null, choose));
    const text = html("details", { class: "card" }, html("summary", {}, "Pipeline file"), html("pre", {}, result.file));
    fill(file, !result.obstacle && text);
    fill(status, result.obstacle ? "The preflight failed." : `${plural(selected, "table")} will be copied.`);
    startButton.disabled = result.obstacle !== null;
  }

  async function start() {
    const started = await send("mirror/start", "Starting…");
    if (started && form.isConnected) location.hash = href("pipelines", started.name);
  }

  outdate();
  return form;
}

export const mirrorPage = (page) => (context) => {
  // Drawn once, so that a refresh keeps the input.
  if (page.hasChildNodes()) return;
  fill(
    page,
    heading("New mirror", "Copy the tables of a PostgreSQL or MySQL database, and keep them in sync"),
    context.session.is_admin ? mirrorForm() : empty("Setting up a mirror requires the role admin."),
  );
};
