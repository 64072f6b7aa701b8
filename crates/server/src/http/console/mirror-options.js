// The parts of the mirror form that follow the connection. Each has an `element`, and returns its request `fields`.

import { badge, card, code, field, fill, grid, html, muted, referenceInput } from "./elements.js";
import { count } from "./format.js";

const checkbox = (attributes) => html("input", { type: "checkbox", ...attributes });
const option = (value, text = value) => html("option", { value }, text);

/** The tables of the database, each with a choice of mirroring it and of keeping its history. */
export function tableChoice() {
  let rows = [];
  const future = checkbox({ checked: true });
  const all = checkbox({ "aria-label": "Select all", input: selectAll });
  const list = html("div", { class: "result", input: reconcile });
  const element = card("Tables", html("label", {}, future, " Also mirror future tables of the default schema"), list);
  const names = (condition) => rows.filter(condition).map((row) => row.source);
  const selected = () => names((row) => row.mirror.checked);
  const columnsOf = (source) => rows.find((row) => row.source === source)?.value_columns ?? [];

  function selectAll() {
    for (const row of rows) row.mirror.checked = all.checked;
  }

  function reconcile() {
    all.checked = rows.every((row) => row.mirror.checked);
    for (const row of rows) row.history.disabled = !row.mirror.checked || row.keys.length === 0;
  }

  function show(tables) {
    const withHistory = new Set(names((row) => row.history.checked));
    rows = tables.map((table) => ({
      ...table,
      mirror: checkbox({ checked: table.table !== null, "aria-label": `Mirror ${table.source}` }),
      history: checkbox({ checked: withHistory.has(table.source), "aria-label": `History of ${table.source}` }),
    }));
    const columns = [
      [all, (row) => row.mirror, "narrow"],
      ["Source", (row) => row.source],
      ["Target", (row) => [row.table, row.exists && [" ", badge("exists")]]],
      ["Key", (row) => (row.keys.length ? code(row.keys.join(", ")) : muted("none"))],
      ["Rows (estimate)", (row) => count(row.rows || null), "number"],
      ["History table", (row) => row.history, "number"],
    ];
    fill(list, grid(columns, rows));
    reconcile();
  }

  function fields() {
    const isCovered = (row) => future.checked && row.in_default_schema;
    return {
      whole_schema: future.checked,
      tables: names((row) => row.mirror.checked && !isCovered(row)),
      exclude: names((row) => !row.mirror.checked && isCovered(row)),
      history: names((row) => row.history.checked && !row.history.disabled),
    };
  }

  return { element, show, selected, columnsOf, fields };
}

/** Masked columns of the chosen tables. They are picked from a list, because a misspelled name would mask nothing. */
export function maskChoice({ selected, columnsOf }) {
  const rows = new Set();
  const list = html("div", { input: changed });
  const secret = referenceInput("env:MASK_SECRET");
  const help = "Holds the key of the hashes, at least 16 bytes, on every node";
  const secretField = html("div", { class: "body fields", hidden: true }, field("Mask secret", secret, help));
  const addButton = html("button", { class: "action", type: "button", click: add }, "Mask a column");
  const element = card("Masks", addButton, list, secretField);
  secret.disabled = true;

  function changed() {
    secret.disabled = ![...rows].some((row) => row.mask.value === "hash");
    secretField.hidden = secret.disabled;
    element.dispatchEvent(new Event("input", { bubbles: true }));
  }

  function add() {
    const tables = selected().map((source) => option(source));
    const row = {
      source: html("select", { required: true, "aria-label": "Masked table", input: listColumns }, tables),
      column: html("select", { required: true, "aria-label": "Masked column" }),
      mask: html("select", { "aria-label": "Mask" }, option("hash", "Store a hash"), option("null", "Store NULL")),
    };
    const removeButton = html("button", { class: "action", type: "button", click: remove }, "Remove");
    const line = html("div", { class: "body inline-fields" }, Object.values(row), removeButton);

    function listColumns() {
      const columns = columnsOf(row.source.value).map((name) => option(name));
      fill(row.column, option("", "Choose a column"), columns);
    }

    function remove() {
      rows.delete(row);
      line.remove();
      changed();
    }

    listColumns();
    rows.add(row);
    list.append(line);
    changed();
  }

  function fields() {
    // A mask's entry would select its table again.
    const masks = [...rows]
      .filter((row) => selected().includes(row.source.value))
      .map((row) => ({ source: row.source.value, column: row.column.value, mask: row.mask.value }));
    return { masks, mask_secret: secret.disabled ? null : secret.value.trim() };
  }

  return { element, fields };
}

export function settingChoice(isPostgres) {
  const decimals = ["decimal(38,10)", "decimal(38,18)", "decimal(38,2)"].map((type) => option(type));
  const numeric = html("select", {}, option("", "automatic"), option("string"), decimals);
  const [iceberg, unlimitedWal, replaceTables] = [checkbox(), checkbox(), checkbox()];
  const choice = (box, label, help) => html("div", {}, html("label", { class: "choice" }, box, ` ${label}`), muted(help));
  const numericHelp = "By default each column gets a decimal that holds its values exactly. A chosen decimal rounds them.";
  const controls = html(
    "div",
    { class: "body fields" },
    isPostgres && field("Numeric without a precision", numeric, numericHelp),
    choice(iceberg, "Iceberg metadata", "Lets Iceberg engines read the same files"),
    isPostgres && choice(unlimitedWal, "Unlimited WAL", "Starts even if a stopped mirror could fill the database's disk"),
    choice(replaceTables, "Replace tables", "Replaces the rows of target tables that came from another database"),
  );
  const fields = () => ({
    numeric: numeric.value || null,
    iceberg: iceberg.checked,
    unlimited_wal: unlimitedWal.checked,
    replace_tables: replaceTables.checked,
  });
  return { element: card("Options", null, controls), fields };
}
