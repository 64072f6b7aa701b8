// Building blocks. Strings always become text nodes; the content security policy forbids parsing them as HTML.

import { bytes, count, plural } from "./format.js";
import { Component, Fragment, h } from "./preact.js";

const TONES = {
  good: ["active", "live", "running", "ready", "recovered", "insert", "succeeded", "following", "current", "healthy"],
  bad: [
    "quarantined", "unreadable", "dead", "gone", "failed", "failing", "error",
    "not ready", "delete", "stale", "different", "blocked", "fail",
  ],
  warning: [
    "paused", "stopped", "starting", "lagging", "warned", "draining", "dropping",
    "unknown", "degraded", "exists", "not followed", "waiting", "accepted", "incomplete", "skip",
  ],
  accent: ["leader", "generated", "key", "update_postimage", "queued", "copying", "comparing", "behind"],
};

/** Draws the page again from the data that it has, after a handler has changed its state. */
export const redraw = () => dispatchEvent(new Event("redraw"));

/** An element of HTML or SVG. A function among the attributes handles the event of that name. */
export function html(tag, attributes = {}, ...children) {
  const property = ([name, value]) => {
    if (typeof value === "function") return [`on${name}`, value];
    return [name, value === false && name.startsWith("aria-") ? null : value];
  };
  return h(tag, Object.fromEntries(Object.entries(attributes).map(property)), ...children);
}

/** Gives an item of a list its identity, so that its focus, selection and state follow it when the list changes. */
export const keyed = (key, ...children) => h(Fragment, { key }, ...children);

export const href = (...path) => `#/${path.map(encodeURIComponent).join("/")}`;
export const link = (text, ...path) => html("a", { href: href(...path) }, text);
export const code = (text) => html("code", {}, text);
export const muted = (...text) => html("span", { class: "muted" }, text);
export const empty = (...text) => html("p", { class: "empty" }, text);

export const toneOf = (text) => Object.keys(TONES).find((tone) => TONES[tone].includes(text)) ?? "";
const exactBadge = (text) => html("span", { class: `badge ${toneOf(text)}` }, text);
// The routes call a table `failing` when `pipeline status` calls it `failed`.
export const badge = (text) => exactBadge(text === "failing" ? "failed" : text);

export const heading = (title, subtitle) => html("header", {}, html("h1", {}, title), muted(subtitle));

export const card = (title, note, ...content) =>
  html("section", { class: "card" }, html("header", {}, html("h2", {}, title), muted(note)), content);

export function stats(values) {
  const stat = ([name, value]) => html("div", { key: name, class: "card" }, html("dt", {}, name), html("dd", {}, value));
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

class CopyableText extends Component {
  async copy(block) {
    try {
      await navigator.clipboard.writeText(this.props.text);
      this.setState({ label: "Copied" });
    } catch {
      // Browsers provide the clipboard only over HTTPS or on loopback.
      getSelection().selectAllChildren(block);
      this.setState({ label: "Press Ctrl+C" });
    }
  }

  render({ text }, { label = "Copy" }) {
    const click = ({ target }) => this.copy(target.previousSibling);
    const button = html("button", { class: "action", type: "button", click }, label);
    return html("div", { class: "copyable" }, html("pre", { class: "block" }, text), button);
  }
}

/** A command or SQL, with a button that copies it. */
export const copyable = (text) => h(CopyableText, { key: text, text });

export const field = (label, control, ...help) => html("div", {}, html("label", {}, label, control), muted(help));

/** The attributes that make a control show and change `state[name]`. */
export function bound(state, name) {
  const property = typeof state[name] === "boolean" ? "checked" : "value";
  const input = ({ target }) => {
    state[name] = target[property];
    redraw();
  };
  return { [property]: state[name], input };
}

export const textInput = (attributes) => html("input", { autocomplete: "off", spellcheck: false, ...attributes });

export const filterInput = (search, placeholder) =>
  html("input", { type: "search", placeholder, "aria-label": "Filter tables", ...bound(search, "text") });

/** Its pattern keeps a pasted URL or secret from being sent. */
export const referenceInput = (attributes) =>
  textInput({ required: true, pattern: "(env|file):(?!.*://).+", title: "env:NAME or file:PATH", ...attributes });

/**
 * A table. Each column is `[title, row => content, class]`. `keyOf` identifies a row. `detail` may return content to show below
 * it, and `groupOf` a heading for a run of rows.
 */
export function grid(columns, rows, { keyOf = (_, index) => index, detail = () => null, groupOf = () => null } = {}) {
  const titles = columns.map(([title, , kind]) => html("th", { class: kind, scope: "col" }, title));
  const cells = (row) => columns.map(([, content, kind]) => html("td", { class: kind }, content(row)));
  const below = (content) => content && html("tr", { class: "detail" }, html("td", { colspan: columns.length }, content));
  const above = (group, index) =>
    group &&
    (index === 0 || group !== groupOf(rows[index - 1])) &&
    html("tr", { class: "group" }, html("th", { colspan: columns.length, scope: "rowgroup" }, group));
  const line = (row, index) => keyed(keyOf(row, index), above(groupOf(row), index), html("tr", {}, cells(row)), below(detail(row)));
  const table = html("table", {}, html("thead", {}, html("tr", {}, titles)), html("tbody", {}, rows.map(line)));
  return html("div", { class: "scroll" }, table);
}

/** Rows returned by the node. */
export function resultGrid(result) {
  const columns = result.columns.map(({ name, is_numeric }, index) => {
    const show = name === "_change_type" ? exactBadge : (text) => html("div", { class: "value" }, text);
    const content = (row) => (row[index] === null ? html("i", { class: "muted" }, "NULL") : show(row[index]));
    return [name, content, is_numeric && "number"];
  });
  return html("div", { class: "result" }, grid(columns, result.rows));
}

export const rowCount = ({ rows, is_truncated }) =>
  is_truncated ? `first ${count(rows.length)} rows` : plural(rows.length, "row");
