// Building blocks. Strings always become text nodes; the content security policy forbids parsing them as HTML.

import { bytes, count, plural } from "./format.js";

const TONES = {
  good: ["active", "live", "running", "ready", "recovered", "insert", "succeeded", "following", "current", "healthy"],
  bad: ["quarantined", "unreadable", "dead", "gone", "failed", "failing", "error", "not ready", "delete", "stale", "different", "blocked"],
  warning: ["paused", "stopped", "starting", "lagging", "warned", "draining", "dropping", "unknown", "degraded", "exists", "not followed", "waiting"],
  accent: ["leader", "key", "update_postimage", "queued", "copying", "comparing", "behind"],
};

/** Replaces the children of an element. Lists are flattened, and `null` and `false` are skipped. */
export function fill(element, ...children) {
  element.replaceChildren(...children.flat(Infinity).filter((child) => child != null && child !== false));
  return element;
}

function build(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === "function") element.addEventListener(name, value);
    else if (value != null && value !== false) element.setAttribute(name, value);
  }
  return fill(element, children);
}

export const html = (tag, attributes = {}, ...children) => build(document.createElement(tag), attributes, children);
export const svg = (tag, attributes = {}, ...children) =>
  build(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

export const href = (...path) => `#/${path.map(encodeURIComponent).join("/")}`;
export const link = (text, ...path) => html("a", { href: href(...path) }, text);
export const code = (text) => html("code", {}, text);
export const muted = (...text) => html("span", { class: "muted" }, text);
export const empty = (...text) => html("p", { class: "empty" }, text);

export const toneOf = (text) => Object.keys(TONES).find((tone) => TONES[tone].includes(text)) ?? "";
// The routes call a table `failing` when `pipeline status` calls it `failed`.
export const badge = (text) => html("span", { class: `badge ${toneOf(text)}` }, text === "failing" ? "failed" : text);

export const heading = (title, subtitle) => html("header", {}, html("h1", {}, title), muted(subtitle));

export const card = (title, note, ...content) =>
  html("section", { class: "card" }, html("header", {}, html("h2", {}, title), muted(note)), content);

export function stats(values) {
  const stat = ([name, value]) => html("div", { class: "card" }, html("dt", {}, name), html("dd", {}, value));
  return html("dl", { class: "stats" }, Object.entries(values).map(stat));
}

export function failure(error) {
  const details = [error.hint, ...(error.causes ?? [])].filter(Boolean).map((text) => html("div", {}, text));
  const label = error.code && html("strong", {}, `${error.code}: `);
  return html("div", { class: "failure", role: "alert" }, label, error.message, details);
}

export const warning = (text) => html("div", { class: "problem warning", role: "status" }, html("p", {}, text));

/** The cards of `stats` for the space that some tables take. */
export function storageStats(usage) {
  const note = (value, text) => [bytes(value), html("small", { class: "muted" }, text)];
  return {
    Retained: note(usage?.retained_bytes, `beside ${bytes(usage?.live_bytes)} live`),
    Growth: note(usage?.growth_bytes_per_day, "a day, before vacuum"),
  };
}

/** A command or SQL, with a button that copies it. */
export function copyable(text) {
  const block = html("pre", { class: "block" }, text);
  async function click() {
    try {
      await navigator.clipboard.writeText(text);
      fill(button, "Copied");
    } catch {
      // Browsers provide the clipboard only over HTTPS or on loopback.
      getSelection().selectAllChildren(block);
      fill(button, "Press Ctrl+C");
    }
  }
  const button = html("button", { class: "action", type: "button", click }, "Copy");
  return html("div", { class: "copyable" }, block, button);
}

export const field = (label, control, ...help) => html("div", {}, html("label", {}, label, control), muted(help));
export const textInput = (attributes) => html("input", { autocomplete: "off", spellcheck: "false", ...attributes });

/** Its pattern keeps a pasted URL or secret from being sent. */
export const referenceInput = (placeholder) =>
  textInput({ required: true, pattern: "(env|file):(?!.*://).+", title: "env:NAME or file:PATH", placeholder });

/**
 * A table. Each column is `[title, row => content, class]`. `detail` may return content to show below a row, and
 * `groupOf` a heading for a run of rows.
 */
export function grid(columns, rows, detail = () => null, groupOf = () => null) {
  const titles = columns.map(([title, , kind]) => html("th", { class: kind, scope: "col" }, title));
  const cells = (row) => columns.map(([, content, kind]) => html("td", { class: kind }, content(row)));
  const below = (content) => content && html("tr", { class: "detail" }, html("td", { colspan: columns.length }, content));
  const above = (group, index) =>
    group &&
    (index === 0 || group !== groupOf(rows[index - 1])) &&
    html("tr", { class: "group" }, html("th", { colspan: columns.length, scope: "rowgroup" }, group));
  const lines = rows.map((row, index) => [above(groupOf(row), index), html("tr", {}, cells(row)), below(detail(row))]);
  const table = html("table", {}, html("thead", {}, html("tr", {}, titles)), html("tbody", {}, lines));
  return html("div", { class: "scroll" }, table);
}

/** Rows returned by the node. */
export function resultGrid(result) {
  const columns = result.columns.map(({ name, is_numeric }, index) => {
    const show = name === "_change_type" ? badge : (text) => html("div", { class: "value" }, text);
    const content = (row) => (row[index] === null ? html("i", { class: "muted" }, "NULL") : show(row[index]));
    return [name, content, is_numeric && "number"];
  });
  return html("div", { class: "result" }, grid(columns, result.rows));
}

export const rowCount = ({ rows, is_truncated }) =>
  is_truncated ? `first ${count(rows.length)} rows` : plural(rows.length, "row");
