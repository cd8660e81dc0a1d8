// The leaderboard and the parallel-coordinates plot of a hyperparameter search.

import { useApi } from "../api.js";
import { COLORS, chart } from "../charts.js";
import { badge, empty, loaded, panel, small, table, unique } from "../components.js";
import { duration, number } from "../format.js";

const describe = (value) =>
  value == null || typeof value === "number"
    ? number(value)
    : typeof value === "string"
      ? value
      : JSON.stringify(value);

function buildAxis([name, values], dim) {
  const axis = { dim, name: name.replace(/^train\./, "") };
  if (values.some((value) => typeof value !== "number"))
    return { ...axis, type: "category", data: unique(values.map(describe)).sort((a, b) => Number(a) - Number(b) || 0) };
  const lowest = Math.min(...values);
  return { ...axis, type: lowest > 0 && Math.max(...values) > 50 * lowest ? "log" : "value", scale: true };
}

function parallelChart(trials, names, metric) {
  if (!trials.length) return empty("No trial has a value. See the errors in the leaderboard.");
  /** @type {any[]} */
  const dimensions = [
    ["algorithm", trials.map((trial) => trial.algorithm)],
    ...names.map((name) => [name, trials.map((trial) => trial.settings[name])]),
    [metric, trials.map((trial) => trial.value)],
  ];
  if (names.length && unique(dimensions[0][1]).length === 1) dimensions.shift();
  const axes = dimensions.map(buildAxis);
  const data = trials.map((_, index) => ({
    value: dimensions.map(([, values], dim) =>
      axes[dim].type === "category" ? describe(values[index]) : values[index],
    ),
    lineStyle: { color: COLORS[index ? 0 : 1], width: index ? 1.5 : 3, opacity: 1 - (0.8 * index) / trials.length },
  }));
  return chart(
    "Parallel coordinates of the trials",
    {
      tooltip: { show: false },
      parallel: { left: 50, right: 60, top: 36, bottom: 16 },
      parallelAxis: axes,
      series: [{ type: "parallel", data: data.reverse() }],
    },
    300,
  );
}

export const Tuning = ({ path }) =>
  loaded(useApi("Trials", `${path}/trials`), ({ trials, metric }) => {
    const names = unique(trials.items.flatMap((trial) => Object.keys(trial.settings)));
    /** @type {any[]} */
    const settings = names.map((name) => [name, (trial) => describe(trial.settings[name]), "number"]);
    return [
      panel(
        "Hyperparameters",
        parallelChart(
          trials.items.filter((trial) => trial.value != null),
          names,
          metric,
        ),
        small("The best trial is orange, and worse ones are fainter. Drag along an axis to select a range."),
      ),
      panel(
        "Leaderboard",
        table(trials, [
          ["Rank", (trial) => trial.rank],
          ["Trial", (trial) => trial.trial],
          ["State", (trial) => [badge(trial.state), small(trial.note)], "wrap"],
          ["Algorithm", (trial) => trial.algorithm],
          [metric, (trial) => [number(trial.value), trial.std ? ` ± ${number(trial.std)}` : ""], "number"],
          ...settings,
          ["Duration", (trial) => duration(trial.seconds * 1000), "number"],
        ]),
      ),
    ];
  });
