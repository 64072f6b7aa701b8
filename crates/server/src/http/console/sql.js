// The read-only SQL box.

import { post } from "./api.js";
import { card, empty, failure, fill, heading, html, muted, resultGrid, rowCount, warning } from "./elements.js";
import { count } from "./format.js";

let draft = "SHOW TABLES";

export function sqlPage(page) {
  const output = html("div", { "aria-live": "polite" });
  const button = html("button", { class: "primary", click: run }, "Run");
  const editor = html("textarea", {
    "aria-label": "Query",
    rows: 7,
    spellcheck: "false",
    input: () => (draft = editor.value),
    keydown: (event) => event.key === "Enter" && (event.ctrlKey || event.metaKey) && button.click(),
  });
  editor.value = draft;

  async function run() {
    button.disabled = true;
    fill(output, empty("Running…"));
    const began = performance.now();
    try {
      const result = await post("sql", { sql: editor.value });
      const elapsed = count(Math.round(performance.now() - began));
      fill(output, result.warnings?.map(warning), card("Result", `${rowCount(result)} · ${elapsed} ms`, resultGrid(result)));
    } catch (error) {
      fill(output, failure(error));
    }
    button.disabled = false;
  }

  const actions = html("footer", {}, muted("Ctrl+Enter runs the query"), button);
  fill(
    page,
    heading("SQL", "Read-only queries over the tables that you may read"),
    html("div", { class: "card" }, editor, actions),
    output,
  );
  editor.focus();
}
