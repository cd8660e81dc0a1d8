// The worker timeline: one lane per worker, in which each interval is a stack of the shares of its activities.
import { html } from "../vendor/preact.js";
import { COLORS, chart } from "./charts.js";
import { badge, empty, row, small, table } from "./components.js";
import { duration } from "./format.js";

const ACTIVITIES = [
  ["read", COLORS[2]],
  ["compute", COLORS[0]],
  ["exchange", COLORS[1]],
  ["wait", "#8994a644"],
  ["SQL", COLORS[3]],
];
const LANE_FILL = 0.78;

const laneName = (lane) => `#${lane.worker} ${lane.name}`;
const sum = (values) => values.reduce((total, value) => total + value, 0);

function renderInterval(_, api) {
  const [x, middle] = api.coord([api.value(0), api.value(1)]);
  const [width, band] = api.size([api.value(2), 1]);
  const percent = (band * LANE_FILL) / 100;
  const shape = {
    x: Math.round(x),
    width: Math.round(x + width) - Math.round(x),
    y: middle + (50 - api.value(3)) * percent,
    height: api.value(4) * percent,
  };
  return { type: "rect", shape, style: { fill: api.visual("color") } };
}

/** @param {Schemas["Timeline"]} timeline */
export function timelineView({ lanes, start_ms, interval_ms, truncated }) {
  if (!lanes.length)
    return empty("No worker has reported work for this job. If it is waiting, check the Cluster page.");
  const series = ACTIVITIES.map(([name, color], kind) => ({
    type: "custom",
    name,
    color,
    renderItem: renderInterval,
    encode: { x: 0, y: 1 },
    progressive: 0,
    tooltip: {
      formatter: ({ value }) => `${laneName(lanes[value[1]])}\n${name} ${value[4]}% at ${duration(value[0])}`,
    },
    data: lanes.flatMap((lane, y) =>
      lane.intervals
        .map((shares, x) => [x * interval_ms, y, interval_ms, sum(shares.slice(0, kind + 1)), shares[kind]])
        .filter((cell) => cell[4]),
    ),
  }));
  const departures = lanes.flatMap((lane, y) =>
    lane.left_ms ? [{ lane, name: lane.left_reason, value: [lane.left_ms - start_ms, y] }] : [],
  );
  const markers = {
    type: "line",
    color: "#e0453a",
    lineStyle: { width: 0 },
    symbol: "diamond",
    symbolSize: 14,
    showAllSymbol: true,
    silent: true,
    label: { show: true, position: "right", formatter: "{b}", color: "inherit", fontWeight: "bold" },
    data: departures.map(({ name, value }) => ({ name, value })),
  };
  const times = Object.fromEntries(series.map(({ name, data }) => [name, sum(data.map((cell) => cell[4]))]));
  const withShare = (name) => `${name} ${Math.round((100 * times[name]) / Math.max(1, sum(Object.values(times))))}%`;
  const option = {
    grid: { left: 10, right: 30, top: 30, bottom: 24 },
    legend: {
      type: "scroll",
      formatter: withShare,
      top: 0,
      data: ACTIVITIES.map(([name]) => name),
      itemWidth: 12,
      itemHeight: 12,
    },
    xAxis: {
      type: "value",
      min: 0,
      max: Math.max(
        ...lanes.map((lane) => lane.intervals.length * interval_ms),
        ...departures.map(({ value }) => value[0]),
      ),
      axisLabel: { formatter: duration },
    },
    yAxis: {
      type: "category",
      inverse: true,
      data: lanes.map(laneName),
      axisLabel: { width: 110, overflow: "truncate" },
    },
    series: [...series, markers],
  };
  /** @type {any[]} */
  const totals = ACTIVITIES.map(([name], kind) => [
    name,
    (lane) => duration((sum(lane.intervals.map((shares) => shares[kind])) * interval_ms) / 100),
    "number",
  ]);
  return [
    html`<div class="scroll tall">${chart("Worker timeline", option, 54 + lanes.length * (lanes.length > 12 ? 16 : 36))}</div>`,
    departures.length > 0 &&
      row(
        departures.map(({ lane, name, value }) =>
          badge(`${laneName(lane)}: ${name} after ${duration(value[0])}`, name === "lost" ? "bad" : "quiet"),
        ),
      ),
    truncated && small(`Only the first ${lanes.length} workers are shown.`),
    html`<details><summary>Time per worker</summary>${table(lanes, [["Worker", laneName], ...totals])}</details>`,
  ];
}
