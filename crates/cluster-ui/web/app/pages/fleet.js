// The cluster's machines: load history, launches, lost workers, usage and cost.
import { html } from "../../vendor/preact.js";
import { useApi } from "../api.js";
import { lineChart } from "../charts.js";
import {
  badge,
  columns,
  facts,
  jobLink,
  loaded,
  meter,
  notice,
  panel,
  pre,
  row,
  select,
  small,
  table,
} from "../components.js";
import { duration, money, number, time, workerTime } from "../format.js";
import { param, url } from "../router.js";

const GIB = 2 ** 30;
const TIME_AXIS = {
  type: "time",
  splitNumber: 3,
  max: ({ min, max }) => Math.max(max, min + 30000),
  axisLabel: { formatter: "{HH}:{mm}:{ss}" },
};
const LAYOUT = { grid: { left: 40, right: 20, top: 26, bottom: 22 }, yAxis: { type: "value", splitNumber: 3 } };

export const Load = () =>
  loaded(useApi("Load", "/cluster/load", 5), (load) => {
    const line = (name, values, unit = 1) => ({
      name,
      areaStyle: { opacity: 0.12 },
      showSymbol: values.length < 2,
      data: values.map((value, index) => [load.time_ms[index], value / unit]),
    });
    const plot = (title, ...lines) => panel(title, lineChart(title, lines, TIME_AXIS, LAYOUT, 130));
    return [
      columns(
        plot(
          "Number of workers",
          line("connected", load.workers),
          line("busy", load.busy_workers),
          line("starting", load.starting_workers),
        ),
        plot("CPU", line("threads", load.threads), line("cores in use", load.cpu_cores)),
      ),
      columns(
        plot("Memory in GiB", line("resident", load.resident_bytes, GIB), line("reserved", load.cache_bytes, GIB)),
        plot("Throughput", line("million rows per second", load.rows_per_second, 1e6)),
      ),
    ];
  });

const launchState = (launch) => [
  badge(launch.failed ? "failed" : launch.state),
  small(launch.end_reason),
  small(launch.provider_status),
  launch.log_tail && html`<details><summary>Last log lines</summary>${pre(launch.log_tail)}</details>`,
];

function spendingMeter(cost, limit) {
  if (!limit) return null;
  if ((cost ?? 0) < limit) return meter(cost, limit, money(limit));
  return meter(limit, limit, [badge("exhausted", "bad"), " ", money(limit)], "bad");
}

export const Machines = () =>
  loaded(useApi("Machines", "/cluster/machines", 3), ({ autoscaler, launches, departures }) => [
    notice(autoscaler?.problem, "warn"),
    autoscaler &&
      facts({
        Provider: autoscaler.provider,
        Limits: `${autoscaler.min_workers} to ${autoscaler.max_workers}`,
        "Workers needed": autoscaler.desired_workers,
        Starting: autoscaler.starting_workers,
        Outdated: autoscaler.outdated_workers,
        "Cost this month": money(autoscaler.monthly_spending),
        "Spending limit": spendingMeter(autoscaler.monthly_spending, autoscaler.monthly_spending_limit),
      }),
    panel(
      "Launches",
      table(
        launches,
        [
          ["Machine", (launch) => [launch.id, small(launch.machine)]],
          ["Launched", (launch) => [time(launch.requested_ms), small(launch.reason)], "wrap"],
          ["State", launchState, "wrap"],
          ["Boot time", (launch) => duration(launch.joined_ms && launch.joined_ms - launch.requested_ms), "number"],
          ["Lifetime", (launch) => duration((launch.ended_ms ?? Date.now()) - launch.requested_ms), "number"],
          ["Price per hour", (launch) => number(launch.price_per_hour), "number"],
        ],
        autoscaler
          ? "No worker has been launched yet."
          : "This cluster has a fixed size. `sheaf coordinator --autoscale FILE` starts workers when they are needed.",
      ),
    ),
    panel(
      "Workers that left",
      table(
        departures,
        [
          ["Time", (departure) => time(departure.time_ms)],
          ["Worker", (departure) => `#${departure.worker} ${departure.name}`],
          ["Reason", (departure) => [departure.lost && badge("lost", "bad"), departure.reason], "wrap"],
        ],
        "No worker has left under the current leader.",
      ),
    ),
  ]);

function listRecentMonths() {
  const now = new Date();
  const start = (age) => new Date(Date.UTC(now.getUTCFullYear(), now.getUTCMonth() - age));
  return Array.from({ length: 12 }, (_, age) => start(age).toISOString().slice(0, 7));
}

export const Usage = () =>
  loaded(useApi("Usage", url("/usage", { month: param("month") }), 10), ({ month, idle, namespaces, ...report }) => [
    row(select("Month", "month", listRecentMonths(), month), small("Calendar months in UTC")),
    facts({
      "Total worker time": workerTime(report.total),
      "Total cost": money(report.total.cost),
      ...(idle && { "Idle worker time": workerTime(idle), "Idle cost": money(idle.cost) }),
    }),
    panel(
      "Namespaces",
      table(
        namespaces,
        [
          ["Namespace", (entry) => entry.namespace],
          ["Worker time", ({ usage }) => workerTime(usage), "number"],
          ["Cost", ({ usage }) => money(usage?.cost), "number"],
          ["Budget", (entry) => spendingMeter(entry.usage?.cost, entry.monthly_budget), "number"],
        ],
        "No work ran in this month.",
      ),
    ),
    panel(
      "Largest jobs",
      table(report.jobs, [
        ["Job", (job) => [job.name, small(jobLink(job.id))]],
        ["Namespace", (job) => job.namespace],
        ["Worker time", ({ usage }) => workerTime(usage), "number"],
        ["Cost", ({ usage }) => money(usage?.cost), "number"],
      ]),
    ),
    report.programs.map((program) =>
      panel(
        `Program ${program.name}`,
        facts({
          Namespace: program.namespace,
          "Worker time": workerTime(program.usage),
          Cost: money(program.usage.cost),
        }),
        table(program.actions, [
          ["Action", (entry) => entry.action],
          ["Worker time", ({ usage }) => workerTime(usage), "number"],
          ["Cost", ({ usage }) => money(usage.cost), "number"],
        ]),
      ),
    ),
  ]);
