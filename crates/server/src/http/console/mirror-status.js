// The stored state of a mirror's source tables.

import { badge, card, copyable, empty, filterInput, grid, html, muted } from "./elements.js";
import { ago, bytes, count, duration, plural, timestamp } from "./format.js";
import { addTableControl, sourceButtons } from "./mirror-actions.js";
import { tableLink } from "./problems.js";

const ORDER = ["failed", "stale", "not_followed", "copying", "comparing", "retired", "following", "excluded"];
const ACTIVE = ["following", "comparing", "copying"];
const ROWS_MAX = 200;

const stateOf = (source) => (source.is_stale ? "stale" : source.state);
const isInterrupted = (pipeline) => ["paused", "stopped"].includes(pipeline.state);
const stateName = (state) => state.replace("_", " ");
export const stateBadge = (state) => badge(stateName(state));
export const isCopying = (table) => table.copied_rows != null;

/** During a copy, the lag in events is the database's estimate of the remaining rows. */
export function copyProgress({ copied_rows: done, lag_events: left }) {
  const bar = html("progress", left > 0 && done > 0 ? { key: "known", max: done + left, value: done } : {});
  return [bar, left > 0 ? `${count(done)} of about ${plural(done + left, "row")}` : plural(done, "row")];
}

export function mirrorStats(pipeline, sources, problems) {
  const { retained_wal_bytes: retained, safe_wal_bytes: safe } = pipeline;
  const selected = sources.filter(({ state }) => !["excluded", "retired"].includes(state));
  const followed = selected.filter(({ state }) => ACTIVE.includes(state) && !isInterrupted(pipeline));
  const limit = safe === null ? "no limit in the database" : `${bytes(safe)} until the slot is lost`;
  const wal = retained === null ? "unknown" : [bytes(retained), html("small", { class: "muted" }, limit)];
  const transfers = pipeline.tables.map((table) => table.verify_bytes_per_day).filter((size) => size != null);
  const transfer = [bytes(transfers.reduce((sum, size) => sum + size, 0)), html("small", { class: "muted" }, "in the last 24 hours")];
  return {
    "Tables followed": sources.length ? `${count(followed.length)} of ${count(selected.length)}` : count(null),
    Warnings: count(problems.flatMap(({ cases }) => cases).length),
    ...(pipeline.retains_wal && { "Retained WAL": wal }),
    ...(transfers.length > 0 && { "Read to verify": transfer }),
  };
}

function lastEqual({ state, target }, now) {
  // The comparison of a merged table covers only the sources that it follows.
  if (!ACTIVE.includes(state) && state !== target.source_state) return muted(count(null));
  if (target.equal_ms == null) return muted(ACTIVE.includes(state) ? "not yet" : count(null));
  return html("span", { title: `${timestamp(target.equal_ms)} UTC` }, ago(target.equal_ms, now));
}

/** The latest comparison, unless it found the table equal. */
function comparisonNote({ table, differences, verify_failed, verify_reason, verified_ms }, now) {
  const note = (tone, text) => html("span", { class: tone }, `The comparison of ${table} ${ago(verified_ms, now)} ${text}`);
  if (differences > 0) return note("bad", `found ${plural(differences, "different key")}.`);
  if (verify_failed) return note("bad", `failed: ${verify_reason}`);
  return verify_reason ? note("muted", `was skipped: ${verify_reason}`) : null;
}

/** Separates what can be pasted: the lines of SQL after an introduction, or a command. */
function splitRemedy(remedy) {
  if (remedy.startsWith("tidegate ")) return { advice: "", command: remedy };
  const [advice, ...statements] = remedy.split("\n");
  return { advice, command: statements.join("\n") || advice.match(/`(tidegate [^`]+)`/)?.[1] };
}

function explanation({ state, reason, remedy, since_ms, target }, now) {
  if (state === "following") return comparisonNote(target, now);
  if (state === "copying" && isCopying(target)) return copyProgress(target);
  const { advice, command } = splitRemedy(remedy);
  const text = [`Since ${timestamp(since_ms)} UTC: ${reason}`, advice && `. To change that, ${advice}`];
  return [muted(text), command && copyable(command)];
}

function sourceGrid(pipeline, rows, { session, now }) {
  // The stored state is the one that the table resumes with.
  const isWaiting = ({ state }) => ACTIVE.includes(state) && isInterrupted(pipeline);
  const hasLag = ({ state }) => ACTIVE.includes(state) || state === "failed";
  const columns = [
    ["Source", (row) => row.source, "name"],
    ["Table", (row) => tableLink({ name: row.table, has_page: row.has_page }), "name"],
    ["State", (row) => stateBadge(isWaiting(row) ? pipeline.state : stateOf(row))],
    ["Lag", (row) => duration(hasLag(row) ? row.target.lag_seconds : null), "number"],
    ["Last equal", (row) => lastEqual(row, now)],
    ["", (row) => sourceButtons(pipeline, row, session)],
  ];
  const options = { keyOf: (row) => `${row.table} ${row.source}`, detail: (row) => explanation(row, now) };
  return rows.length ? grid(columns, rows, options) : empty("No table matches the filter.");
}

/** Each source table with the status of its target. Those that need attention come first. */
function rowsOf(pipeline, sources) {
  const targets = new Map(pipeline.tables.map((table) => [table.table, table]));
  const selected = new Set(sources.filter(({ state }) => state !== "excluded").map(({ source }) => source));
  return sources
    .map((row) => ({ ...row, target: targets.get(row.table) ?? {}, is_selectable: !selected.has(row.source) }))
    .sort((a, b) => ORDER.indexOf(stateOf(a)) - ORDER.indexOf(stateOf(b)));
}

/** Returns the function that draws the card of source tables. */
export function sourceCard() {
  const search = { text: "" };
  const addTable = addTableControl();

  return (pipeline, sources, context) => {
    const filter = filterInput(search, "Name or state");
    const text = (row) => `${row.source} ${row.table} ${stateName(stateOf(row))}`.toLowerCase();
    const matching = rowsOf(pipeline, sources).filter((row) => text(row).includes(search.text.toLowerCase()));
    const more = matching.length - ROWS_MAX;
    const rest = more > 0 && empty(`Not shown: ${plural(more, "further table")}. Use the filter to find one.`);
    const footer = context.session.is_admin && html("footer", {}, addTable(pipeline));
    return card("Source tables", filter, sourceGrid(pipeline, matching.slice(0, ROWS_MAX), context), rest, footer);
  };
}
