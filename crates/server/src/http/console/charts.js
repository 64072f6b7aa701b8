// Throughput and freshness, computed from the recent commits of tables (latest first).

import { card, empty, html, svg } from "./elements.js";
import { compact, duration, timestamp } from "./format.js";

const BUCKETS = 30;
const MINUTE = 60_000;
const DAY = 1440 * MINUTE;
const PLOT = { left: 56, right: 540, top: 14, bottom: 150 };

const batchesOf = (table) => table.commits.filter((commit) => commit.events !== null);
const maximum = (values) => values.reduce((a, b) => Math.max(a, b), 0);

/** The time range in which the commits of all the tables are known. */
export function timeRange(tables, now) {
  const oldest = tables.flatMap((table) => table.commits.slice(-1));
  const age = (commit) => now - commit.time_ms;
  const cutOff = oldest.filter((commit) => commit.version > 0).map(age);
  const length = Math.max(Math.min(Math.max(maximum(oldest.map(age)), MINUTE), ...cutOff), 1000);
  return { start: now - length, end: now, step: length / BUCKETS };
}

const bucketOf = (time, range) => Math.min(Math.floor((time - range.start) / range.step), BUCKETS - 1);

/** Events per second in each bucket. */
export function throughput(tables, range) {
  const rates = Array(BUCKETS).fill(0);
  for (const batch of tables.flatMap(batchesOf)) {
    if (batch.time_ms >= range.start) rates[bucketOf(batch.time_ms, range)] += (batch.events * 1000) / range.step;
  }
  return rates;
}

/** The longest time since a table's last batch, in seconds, that occurred in each bucket. */
function staleness(tables, range) {
  const ages = Array(BUCKETS).fill(0);
  for (const table of tables) {
    let until = range.end;
    for (const { time_ms } of batchesOf(table)) {
      for (let bucket = Math.max(bucketOf(time_ms, range), 0); bucket <= bucketOf(until, range); bucket++) {
        const end = Math.min(until, range.start + (bucket + 1) * range.step);
        ages[bucket] = Math.max(ages[bucket], (end - time_ms) / 1000);
      }
      until = time_ms;
    }
  }
  return ages;
}

function roundedUp(value) {
  const magnitude = 10 ** Math.floor(Math.log10(value || 1));
  return [1, 2, 3, 4, 6, 8, 10].map((step) => step * magnitude).find((top) => top >= value);
}

function axes(top, range, format) {
  const clock = (time) => timestamp(time).slice(...(range.end - range.start > DAY ? [5, 16] : [11]));
  return ["start", "middle", "end"].map((anchor, index) => {
    const between = (from, to) => from + ((to - from) * index) / 2;
    const [x, y] = [between(PLOT.left, PLOT.right), between(PLOT.bottom, PLOT.top)];
    const time = clock(between(range.start, range.end)) + (anchor === "end" ? " UTC" : "");
    return [
      svg("line", { x1: PLOT.left, x2: PLOT.right, y1: y, y2: y }),
      svg("text", { x: PLOT.left - 8, y: y + 4, "text-anchor": "end" }, format(between(0, top))),
      svg("text", { x, y: PLOT.bottom + 20, "text-anchor": anchor }, time),
    ];
  });
}

const BUCKET_WIDTH = (PLOT.right - PLOT.left) / BUCKETS;

function bars(points) {
  const width = BUCKET_WIDTH - 4;
  return points.map(([x, y]) =>
    svg("rect", { class: "bar", x: x - width / 2, y, width, height: PLOT.bottom - y, rx: 2 }),
  );
}

function area(points) {
  const outline = [[points[0][0], PLOT.bottom], ...points, [points.at(-1)[0], PLOT.bottom]];
  return [svg("polygon", { points: outline.join(" ") }), svg("polyline", { points: points.join(" ") })];
}

function chart(title, note, values, range, format, draw) {
  if (maximum(values) === 0) return card(title, note, empty("No recent batches."));
  const [top, height] = [roundedUp(maximum(values)), PLOT.bottom - PLOT.top];
  const left = (index) => PLOT.left + index * BUCKET_WIDTH;
  const points = values.map((value, index) => [left(index + 0.5), PLOT.bottom - (value / top) * height]);
  const tooltips = values.map((value, index) => {
    const text = svg("title", {}, `${timestamp(range.start + index * range.step)}: ${format(value)}`);
    return svg("rect", { class: "hover", x: left(index), y: PLOT.top, width: BUCKET_WIDTH, height }, text);
  });
  const attributes = { class: "chart", viewBox: "0 0 560 184", role: "img", "aria-label": title };
  return card(title, note, svg("svg", attributes, axes(top, range, format), draw(points), tooltips));
}

export function activityCharts(tables, range) {
  const subject = tables.length > 1 ? ", stalest table" : "";
  return html(
    "div",
    { class: "charts" },
    chart("Throughput", "events per second", throughput(tables, range), range, compact, bars),
    chart("Freshness", `time since the last batch${subject}`, staleness(tables, range), range, duration, area),
  );
}

export function sparkline(values) {
  const top = maximum(values) || 1;
  const marks = values.map((value, index) => {
    const height = Math.max((value / top) * 20, 1);
    return svg("rect", { class: "bar", x: index * 4, y: 20 - height, width: 3, height });
  });
  return svg("svg", { class: "sparkline", width: BUCKETS * 4, height: 20, "aria-hidden": true }, marks);
}
