// Numbers, sizes and times as text.

const MISSING = "–";
const COMPACT = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

export const count = (value) => value?.toLocaleString("en") ?? MISSING;
export const compact = (value) => COMPACT.format(value);
export const plural = (value, noun) => `${count(value)} ${noun}${value === 1 ? "" : "s"}`;
export const timestamp = (ms) => new Date(ms).toISOString().slice(0, 19).replace("T", " ");

export function bytes(value) {
  if (value == null) return MISSING;
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  const power = Math.floor(Math.log2(Math.max(value, 1)) / 10);
  return `${(value / 1024 ** power).toFixed(power ? 1 : 0)} ${units[power]}`;
}

export function duration(seconds) {
  if (seconds == null) return MISSING;
  const units = [
    [86400, "d"],
    [3600, "h"],
    [60, "min"],
  ];
  const [size, unit] = units.find(([size]) => seconds >= size) ?? [1, "s"];
  const value = Math.max(seconds, 0) / size;
  return `${Number(value.toFixed(value < 10 ? 1 : 0))} ${unit}`;
}

export const ago = (ms, now) => (ms == null ? "never" : `${duration((now - ms) / 1000)} ago`);

const LOGICAL_VIEWS = "_views.";

/** A logical view is stored as an empty table with a prefix. */
export const isLogicalView = (table) => table.startsWith(LOGICAL_VIEWS);
export const shownName = (table) => (isLogicalView(table) ? table.slice(LOGICAL_VIEWS.length) : table);
