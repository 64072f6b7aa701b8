// The tables that a table is derived from, as a graph and as a list.

import { card, grid, href, html, link, muted } from "./elements.js";
import { count, duration, shownName } from "./format.js";

const CHARACTER_WIDTH = 7.3;
const LINE_HEIGHT = 15;
const PADDING = 8;
const COLUMN_GAP = 28;
const ROW_GAP = 12;
/** The graph wraps its names to fit this width. A deeper one is also scaled down. */
const WIDTH = 950;
const LINE_CHARACTERS_MIN = 10;
const LINES_MAX = 4;

/** Breaks a name after dots and underscores. A name that is still too long loses its schema, and then its start. */
function wrap(name, characters) {
  const lines = [""];
  for (const word of name.match(new RegExp(`[^._]{0,${characters - 1}}[._]|[^._]{1,${characters}}`, "g"))) {
    if (lines.at(-1).length + word.length > characters) lines.push("");
    lines[lines.length - 1] += word;
  }
  if (lines.length <= LINES_MAX) return lines;
  return name.includes(".") ? wrap(name.split(".").at(-1), characters) : ["…", ...lines.slice(1 - LINES_MAX)];
}

/** The length of the longest path from each table to `name`. An edge that closes a cycle is ignored. */
function distances(name, edges) {
  const inputsOf = (table) => edges.filter((edge) => edge.table === table).map((edge) => edge.input);
  const found = new Map();
  const readersFirst = [];
  function visit(table) {
    if (found.has(table)) return;
    found.set(table, 0);
    inputsOf(table).forEach(visit);
    readersFirst.unshift(table);
  }
  visit(name);
  readersFirst.forEach((table, position) => {
    for (const input of inputsOf(table).filter((input) => readersFirst.indexOf(input) > position)) {
      found.set(input, Math.max(found.get(input), found.get(table) + 1));
    }
  });
  return found;
}

/** The box of each table, with inputs to the left of their readers. */
function layout(name, edges) {
  const columns = [];
  for (const [table, distance] of distances(name, edges)) (columns[distance] ??= []).push(table);
  const room = (WIDTH + COLUMN_GAP) / columns.length - COLUMN_GAP - 2 * PADDING;
  const characters = Math.max(LINE_CHARACTERS_MIN, Math.floor(room / CHARACTER_WIDTH));
  const boxes = new Map();
  let x = 1;
  let height = 0;
  for (const tables of columns.reverse()) {
    const labels = tables.map((table) => wrap(shownName(table), characters));
    const width = 2 * PADDING + CHARACTER_WIDTH * Math.max(...labels.flat().map((line) => line.length));
    let top = 1;
    for (const [row, lines] of labels.entries()) {
      const size = 2 * PADDING + LINE_HEIGHT * lines.length;
      boxes.set(tables[row], { x, y: top + size / 2, width, height: size, lines });
      top += size + ROW_GAP;
    }
    height = Math.max(height, top);
    x += width + COLUMN_GAP;
  }
  return { boxes, width: x - COLUMN_GAP + 1, height };
}

function graph(name, edges) {
  const { boxes, width, height } = layout(name, edges);
  const arrow = (edge) => {
    const from = boxes.get(edge.input);
    const to = boxes.get(edge.table);
    const bend = to.x - COLUMN_GAP / 2;
    const line = `M${from.x + from.width} ${from.y} H${to.x - COLUMN_GAP} C${bend} ${from.y} ${bend} ${to.y} ${to.x} ${to.y}`;
    return html("path", { class: edge.behind_since_ms !== null && "behind", d: `${line} m-6 -4 l6 4 l-6 4` });
  };
  const label = ({ x, y, lines }) =>
    lines.map((line, row) => html("tspan", { x: x + PADDING, y: y + 4 + (row - (lines.length - 1) / 2) * LINE_HEIGHT }, line));
  const box = ([table, place]) =>
    html(
      "a",
      { href: href("tables", table), "aria-label": shownName(table), "aria-current": table === name && "page" },
      html("title", {}, shownName(table)),
      html("rect", { x: place.x, y: place.y - place.height / 2, width: place.width, height: place.height, rx: 6 }),
      html("text", {}, label(place)),
    );
  const attributes = { class: "lineage", width, viewBox: `0 0 ${width} ${height}`, "aria-label": `Lineage of ${name}` };
  return html("div", { class: "scroll" }, html("svg", attributes, edges.map(arrow), [...boxes].map(box)));
}

export function lineageCard(name, edges, now) {
  const lag = (since) => html("span", { class: "warning" }, duration(Math.max(0, now - since) / 1000));
  const columns = [
    ["Table", (edge) => link(shownName(edge.table), "tables", edge.table), "name"],
    ["Input", (edge) => link(shownName(edge.input), "tables", edge.input), "name"],
    ["Version read", (edge) => count(edge.read_version), "number"],
    ["Latest version", (edge) => (edge.latest_version === null ? "dropped" : count(edge.latest_version)), "number"],
    ["Behind", (edge) => (edge.behind_since_ms === null ? muted("no") : lag(edge.behind_since_ms)), "number"],
  ];
  const keyOf = (edge) => `${edge.table} ${edge.input}`;
  return edges.length > 0 && card("Lineage", "direct and indirect inputs", graph(name, edges), grid(columns, edges, { keyOf }));
}
