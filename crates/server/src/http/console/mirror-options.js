// The choices of the mirror form, the request that they mean, and the cards that show them.
//
// The choices are kept apart from the list of tables, so that neither another reference nor another check can reset them.

import { badge, bound, card, code, field, grid, html, muted, redraw, referenceInput } from "./elements.js";
import { count } from "./format.js";

const checkbox = (attributes) => html("input", { type: "checkbox", ...attributes });
const option = (value, text = value) => html("option", { value }, text);

export const defaultChoices = () => ({
  url: "",
  name: "",
  publication: "",
  future: true,
  /** By source: whether it is mirrored, if the user has said so. */
  mirrored: new Map(),
  /** By source: whether it gets a history table. */
  history: new Map(),
  masks: [],
  maskSecret: "",
  numeric: "",
  iceberg: false,
  unlimitedWal: false,
  replaceTables: false,
});

const isMirrored = (choices, table) => choices.mirrored.get(table.source) ?? table.in_default_schema;
const hasHistory = (choices, table) => isMirrored(choices, table) && table.keys.length > 0 && choices.history.get(table.source);
const needsSecret = ({ masks }) => masks.some(({ mask }) => mask === "hash");

export function requestOf(choices, tables) {
  const text = (name) => choices[name].trim() || null;
  const sources = (condition) => tables.filter(condition).map((table) => table.source);
  const isCovered = (table) => choices.future && table.in_default_schema;
  return {
    url: text("url"),
    name: text("name"),
    publication: text("publication"),
    whole_schema: choices.future,
    tables: sources((table) => isMirrored(choices, table) && !isCovered(table)),
    exclude: sources((table) => !isMirrored(choices, table) && isCovered(table)),
    history: sources((table) => hasHistory(choices, table)),
    masks: choices.masks,
    mask_secret: needsSecret(choices) ? text("maskSecret") : null,
    numeric: text("numeric"),
    iceberg: choices.iceberg,
    unlimited_wal: choices.unlimitedWal,
    replace_tables: choices.replaceTables,
  };
}

/** The tables of the database, each with a choice of mirroring it and of keeping its history. */
export function tableCard(choices, tables) {
  const box = (label, choice, rows, checked, disabled = false) => {
    const input = ({ target }) => {
      for (const { source } of rows) choice.set(source, target.checked);
      redraw();
    };
    return checkbox({ "aria-label": label, checked: Boolean(checked), disabled, input });
  };
  const all = box("Select all", choices.mirrored, tables, tables.every((row) => isMirrored(choices, row)));
  const mirror = (row) => box(`Mirror ${row.source}`, choices.mirrored, [row], isMirrored(choices, row));
  const lacksHistory = (row) => !isMirrored(choices, row) || row.keys.length === 0;
  const history = (row) => box(`History of ${row.source}`, choices.history, [row], hasHistory(choices, row), lacksHistory(row));
  const columns = [
    [all, mirror, "narrow"],
    ["Source", (row) => row.source, "name"],
    ["Target", (row) => [row.table, row.exists && [" ", badge("exists")]], "name"],
    ["Key", (row) => (row.keys.length ? code(row.keys.join(", ")) : muted("none"))],
    ["Rows (estimate)", (row) => count(row.rows || null), "number"],
    ["History table", history, "number"],
  ];
  const future = html("label", {}, checkbox(bound(choices, "future")), " Also mirror future tables of the default schema");
  return card("Tables", future, html("div", { class: "result" }, grid(columns, tables, { keyOf: (row) => row.source })));
}

/** Masked columns. They are picked from a list, because a misspelled name would mask nothing. */
export function maskCard(choices, tables) {
  const selected = tables.filter((table) => isMirrored(choices, table));
  const button = (label, edit) => {
    const click = () => {
      choices.masks = edit(choices.masks);
      redraw();
    };
    return html("button", { class: "action", type: "button", click }, label);
  };

  // A mask is never dropped unseen. If its table or column is not on offer, its list is empty, and the browser rejects the form.
  function line(row) {
    const select = (label, name, options) => html("select", { required: true, "aria-label": label, ...bound(row, name) }, options);
    const own = tables.find((table) => table.source === row.source);
    const sources = selected.map((table) => option(table.source));
    const others = choices.masks.filter((other) => other !== row && other.source === row.source);
    const isFree = (name) => !others.some(({ column }) => column === name);
    return html(
      "div",
      { key: row, class: "body inline-fields" },
      select("Masked table", "source", sources),
      select("Masked column", "column", [option("", "Choose a column"), own?.value_columns.filter(isFree).map((name) => option(name))]),
      select("Mask", "mask", [option("hash", "Store a hash"), option("null", "Store NULL")]),
      button("Remove", (masks) => masks.filter((other) => other !== row)),
    );
  }

  const add = button("Mask a column", (masks) => [...masks, { source: selected[0]?.source ?? "", column: "", mask: "hash" }]);
  const secret = referenceInput({ placeholder: "env:MASK_SECRET", ...bound(choices, "maskSecret") });
  const help = "Holds the key of the hashes, at least 16 bytes, on every node";
  const secretField = needsSecret(choices) && html("div", { class: "body fields" }, field("Mask secret", secret, help));
  return card("Masks", add, choices.masks.map(line), secretField);
}

export function settingCard(choices, isPostgres) {
  const decimals = ["decimal(38,10)", "decimal(38,18)", "decimal(38,2)"].map((type) => option(type));
  const numeric = html("select", bound(choices, "numeric"), option("", "automatic"), option("string"), decimals);
  const choice = (name, label, help) =>
    html("div", {}, html("label", { class: "choice" }, checkbox(bound(choices, name)), ` ${label}`), muted(help));
  const numericHelp = "By default each column gets a decimal that holds its values exactly. A chosen decimal rounds them.";
  const controls = html(
    "div",
    { class: "body fields" },
    isPostgres && field("Numeric without a precision", numeric, numericHelp),
    choice("iceberg", "Iceberg metadata", "Lets Iceberg engines read the same files"),
    isPostgres && choice("unlimitedWal", "Unlimited WAL", "Starts even if a stopped mirror could fill the database's disk"),
    choice("replaceTables", "Replace tables", "Replaces the rows of target tables that came from another database"),
  );
  return card("Options", null, controls);
}
