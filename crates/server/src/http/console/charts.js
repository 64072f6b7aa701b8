// Throughput and freshness, computed from the recent commits of tables (latest first), and the lag of pipelines.

import { card, empty, html } from "./elements.js";
import { compact, duration, timestamp } from "./format.js";

const BUCKETS = 30;
const MINUTE = 60_000;
const RECENT = 10 * MINUTE;
const DAY = 1440 * MINUTE;
const RATE_WINDOW = 30_000;
/** The least height of a lag chart, so that the lag of a single batch does not fill it. */
const LAG_AXIS_MIN = 10;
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

/** Events per second in the last half minute, or in the part of it that a table's known commits cover. */
export function eventRate(tables, now) {
  function rateOf(table) {
    const oldest = table.commits.at(-1);
    const covered = oldest?.version > 0 ? Math.max(now - oldest.time_ms, 1000) : RATE_WINDOW;
    const length = Math.min(covered, RATE_WINDOW);
    const recent = batchesOf(table).filter((batch) => batch.time_ms > now - length);
    return (recent.reduce((sum, batch) => sum + batch.events, 0) * 1000) / length;
  }
  return tables.reduce((sum, table) => sum + rateOf(table), 0);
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
      html("line", { x1: PLOT.left, x2: PLOT.right, y1: y, y2: y }),
      html("text", { x: PLOT.left - 8, y: y + 4, "text-anchor": "end" }, format(between(0, top))),
      html("text", { x, y: PLOT.bottom + 20, "text-anchor": anchor }, time),
    ];
  });
}

const BUCKET_WIDTH = (PLOT.right - PLOT.left) / BUCKETS;

function bars(points) {
  const width = BUCKET_WIDTH - 4;
  return points.map(([x, y]) =>
    html("rect", { class: "bar", x: x - width / 2, y, width, height: PLOT.bottom - y, rx: 2 }),
  );
}

/** Leaves a gap where a point is missing. */
function area(points) {
  const runs = [[]];
  for (const point of points) {
    if (point) runs.at(-1).push(point);
    else runs.push([]);
  }
  return runs
    .filter((run) => run.length > 0)
    .map((run) => {
      const [first, last] = [run[0], run.at(-1)];
      const line = [[first[0] - BUCKET_WIDTH / 2, first[1]], ...run, [last[0] + BUCKET_WIDTH / 2, last[1]]];
      const outline = [[line[0][0], PLOT.bottom], ...line, [line.at(-1)[0], PLOT.bottom]];
      return [html("polygon", { points: outline.join(" ") }), html("polyline", { points: line.join(" ") })];
    });
}

/** A value is `null` where it is unknown. */
function chart(title, note, values, range, format, draw, axisMin = 0) {
  const top = roundedUp(maximum([...values, axisMin]));
  const height = PLOT.bottom - PLOT.top;
  const left = (index) => PLOT.left + index * BUCKET_WIDTH;
  const point = (value, index) => (value === null ? null : [left(index + 0.5), PLOT.bottom - (value / top) * height]);
  const points = values.map(point);
  const tooltips = values.map((value, index) => {
    const time = timestamp(range.start + index * range.step);
    const text = html("title", {}, `${time}: ${value === null ? "unknown" : format(value)}`);
    return html("rect", { class: "hover", x: left(index), y: PLOT.top, width: BUCKET_WIDTH, height }, text);
  });
  const attributes = { class: "chart", viewBox: "0 0 560 184", role: "img", "aria-label": title };
  return card(title, note, html("svg", attributes, axes(top, range, format), draw(points), tooltips));
}

/** Throughput, with the samples of `lag` if a pipeline writes any of the tables, and otherwise with their freshness. */
export function activityCharts(tables, range, lag) {
  const showsLag = lag !== undefined && tables.some((table) => table.pipelines.length > 0);
  const lagRange = showsLag && rangeBefore(range.end, sampledLength(lag, range.end));
  const subject = tables.length > 1 ? ", stalest table" : "";
  const activity = (title, note, values, ...style) =>
    maximum(values) ? chart(title, note, values, range, ...style) : card(title, note, empty("No recent batches."));
  return html(
    "div",
    { class: "charts" },
    showsLag && lagChart("Lag", "furthest measured table", lag, "lag_seconds", lagRange),
    activity("Throughput", "events per second", throughput(tables, range), compact, bars),
    !showsLag && activity("Freshness", `time since the last batch${subject}`, staleness(tables, range), duration, area),
  );
}

/** The largest lag in each bucket. A sample, oldest first, holds until the next one. */
function lagIn(samples, field, range) {
  const lags = Array(BUCKETS).fill(null);
  samples.forEach((sample, index) => {
    const last = bucketOf((samples[index + 1]?.time_ms ?? range.end) - 1, range);
    for (let bucket = Math.max(bucketOf(sample.time_ms, range), 0); bucket <= last; bucket++) {
      if (sample[field] !== null) lags[bucket] = Math.max(lags[bucket], sample[field]);
    }
  });
  return lags;
}

const rangeBefore = (end, length) => ({ start: end - length, end, step: length / BUCKETS });
const sampledLength = (samples, now) => Math.max(now - (samples[0]?.time_ms ?? now), MINUTE);

function lagChart(title, subject, samples, field, range) {
  const values = lagIn(samples, field, range);
  const note = `${subject}, last ${duration((range.end - range.start) / 1000)}`;
  if (values.every((value) => value === null)) return card(title, note, empty("Not measured."));
  return chart(title, note, values, range, field === "lag_seconds" ? duration : compact, area, LAG_AXIS_MIN);
}

/** Lag in the last minutes and, once there is more, in all that the node remembers. */
export function lagCharts(samples, now, subject) {
  const known = sampledLength(samples, now);
  const lengths = known > 2 * RECENT ? [RECENT, known] : [known];
  const both = (length) => [
    lagChart("Lag (time)", subject, samples, "lag_seconds", rangeBefore(now, length)),
    lagChart("Lag (events)", subject, samples, "lag_events", rangeBefore(now, length)),
  ];
  return lengths.map((length) => html("div", { class: "charts" }, both(length)));
}

export function sparkline(values) {
  const top = maximum(values) || 1;
  const marks = values.map((value, index) => {
    const height = Math.max((value / top) * 20, 1);
    return html("rect", { class: "bar", x: index * 4, y: 20 - height, width: 3, height });
  });
  return html("svg", { class: "sparkline", width: BUCKETS * 4, height: 20, "aria-hidden": true }, marks);
}
