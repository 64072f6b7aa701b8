// The read-only SQL box.

import { post } from "./api.js";
import { card, empty, failure, heading, html, muted, redraw, resultGrid, rowCount, warning } from "./elements.js";
import { count } from "./format.js";

/** The query is kept like the token, so it survives a reload but not the tab. */
const DRAFT = "tidegate.query";
const draft = () => sessionStorage.getItem(DRAFT) ?? "SHOW TABLES";

function resultCards(last, elapsed) {
  const results = [...(last.earlier ?? []), last];
  return results.map((result, index) => {
    const title = results.length > 1 ? `Result ${index + 1}` : "Result";
    const note = [rowCount(result), result === last && ` · ${count(Math.round(elapsed))} ms`];
    return [result.warnings?.map(warning), card(title, note, resultGrid(result))];
  });
}

export function sqlPage() {
  let output = null;
  let isRunning = false;

  async function run() {
    if (isRunning) return;
    isRunning = true;
    redraw();
    const began = performance.now();
    output = await post("sql", { sql: draft() }).then((result) => resultCards(result, performance.now() - began), failure);
    isRunning = false;
    redraw();
  }

  function view() {
    const editor = html("textarea", {
      "aria-label": "Query",
      rows: 7,
      spellcheck: false,
      autofocus: true,
      value: draft(),
      input: ({ target }) => sessionStorage.setItem(DRAFT, target.value),
      keydown: (event) => event.key === "Enter" && (event.ctrlKey || event.metaKey) && run(),
    });
    const button = html("button", { class: "primary", "aria-disabled": isRunning, click: run }, "Run");
    return [
      heading("SQL", "Read-only queries over the tables that you may read"),
      html("div", { class: "card" }, editor, html("footer", {}, muted("Ctrl+Enter runs the query"), button)),
      html("div", { "aria-live": "polite" }, isRunning ? empty("Running…") : output),
    ];
  }

  return { view };
}
