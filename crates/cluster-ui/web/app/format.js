// Formatting of numbers, sizes and times. A missing value is a dash.

export function number(value) {
  if (value == null) return "–";
  if (Math.abs(value) >= 1e15 || (value !== 0 && Math.abs(value) < 1e-4)) return value.toExponential(3);
  return value.toLocaleString(
    "en",
    Math.abs(value) >= 1000 ? { maximumFractionDigits: 0 } : { maximumSignificantDigits: 4 },
  );
}

export function bytes(value) {
  if (value == null) return "–";
  const power = Math.min(4, Math.floor(Math.log2(Math.max(value, 1)) / 10));
  return `${(value / 1024 ** power).toFixed(power ? 1 : 0)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

export function duration(ms) {
  if (ms == null) return "–";
  if (ms < 1000) return `${Math.max(0, Math.round(ms))} ms`;
  if (ms < 60000) return `${(ms / 1000).toFixed(1)} s`;
  const minutes = Math.floor(ms / 60000);
  return minutes < 60
    ? `${minutes} min ${Math.floor(ms / 1000) % 60} s`
    : `${Math.floor(minutes / 60)} h ${minutes % 60} min`;
}

// The Swedish format is ISO 8601 in the browser's time zone.
const TIME_FORMAT = new Intl.DateTimeFormat("sv", { dateStyle: "short", timeStyle: "medium" });

export const time = (value) =>
  value == null || Number.isNaN(+new Date(value)) ? "–" : TIME_FORMAT.format(new Date(value));

export const runTime = (job) =>
  job.started_ms && job.state !== "unknown" ? duration((job.ended_ms ?? Date.now()) - job.started_ms) : "–";

export const workerTime = (usage) => duration(usage && 1000 * usage.worker_seconds);

/** Formats a cost. It has the currency of the configured prices, which Sheaf does not know. */
export const money = (value) =>
  value?.toLocaleString("en", { minimumFractionDigits: 2, maximumFractionDigits: value < 1 ? 4 : 2 }) ?? "–";
