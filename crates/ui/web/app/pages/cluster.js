// Coordinators, workers, queues, triggers and the audit log.
import { html, useEffect, useState } from "../../vendor/preact.js";
import { findDenial, post, session, useApi } from "../api.js";
import { COLORS, lineChart } from "../charts.js";
import {
  action,
  badge,
  columns,
  empty,
  facts,
  heading,
  jobLink,
  link,
  loaded,
  meter,
  panel,
  small,
  table,
  tabs,
} from "../components.js";
import { bytes, number, time } from "../format.js";
import { url } from "../router.js";

const MAX_SAMPLES = 300;

const drain = (worker) =>
  action({
    label: "Drain",
    denial: findDenial("admin", "*"),
    question: `Drain worker ${worker.id} (${worker.name})? It finishes its work and exits.`,
    run: () => post(`/workers/${worker.id}/drain`),
  });

/** Plots the workers' totals. The cluster keeps no history of them, so the samples begin when the page is opened. */
function Usage({ cluster, total }) {
  const [samples, setSamples] = useState(/** @type {number[][]} */ ([]));
  useEffect(() => {
    const sample = [Date.now(), total("cpu_cores"), total("resident_bytes") / 2 ** 30, total("cache_bytes") / 2 ** 30];
    setSamples((old) => [...old, sample].slice(-MAX_SAMPLES));
  }, [cluster]);
  const line = (name, column) => ({
    name,
    color: COLORS[column - 1],
    areaStyle: { opacity: 0.12 },
    showSymbol: samples.length < 2,
    data: samples.map((sample) => [sample[0], sample[column]]),
  });
  const xAxis = {
    type: "time",
    splitNumber: 3,
    max: ({ min, max }) => Math.max(max, min + 30000),
    axisLabel: { formatter: "{HH}:{mm}:{ss}" },
  };
  const layout = { grid: { left: 40, right: 20, top: 26, bottom: 22 }, yAxis: { type: "value", splitNumber: 3 } };
  const plot = (title, ...lines) => panel(title, lineChart(title, lines, xAxis, layout, 130));
  return columns(plot("CPU", line("cores in use", 1)), plot("Memory in GiB", line("resident", 2), line("cache", 3)));
}

const Overview = () =>
  loaded(useApi("Cluster", "/cluster", 3), (cluster) => {
    const total = (key) => cluster.workers.items.reduce((sum, worker) => sum + (worker[key] ?? 0), 0);
    const queueCell = ({ namespace, jobs }, state, limit) =>
      link(url("/jobs", { namespace, state }), [number(jobs[state] ?? 0), limit && ` of ${limit}`]);
    return [
      facts({
        Workers: cluster.workers.total,
        "Cores in use": `${total("cpu_cores").toFixed(1)} of ${total("threads")}`,
        Memory: `${bytes(total("resident_bytes"))} of ${bytes(total("memory_bytes"))}`,
        "Running jobs": cluster.running_jobs,
        "Queued jobs": cluster.queued_jobs,
        Release: cluster.version,
      }),
      html`<${Usage} cluster=${cluster} total=${total} />`,
      columns(
        panel(
          "Coordinators",
          table(cluster.coordinators, [
            ["Node", (node) => node.id],
            ["Address", (node) => node.address || session.location],
            ["Role", (node) => [badge(node.role), node.reachable === false && badge("unreachable")]],
            ["Log lag", (node) => node.lag, "number"],
          ]),
        ),
        panel(
          "Queues",
          table(
            cluster.queues,
            [
              ["Namespace", (queue) => queue.namespace],
              ["Running", (queue) => queueCell(queue, "running", queue.max_running), "number"],
              ["Queued", (queue) => queueCell(queue, "queued", queue.max_queued), "number"],
            ],
            "No jobs yet. Start one with `sheaf submit job.yaml`.",
          ),
        ),
      ),
      panel(
        "Workers",
        table(
          cluster.workers,
          [
            ["Worker", (worker) => [`#${worker.id} ${worker.name}`, small(worker.address)]],
            ["State", (worker) => [badge(worker.state), small(worker.problem)], "wrap"],
            [
              "CPU",
              (worker) =>
                meter(worker.cpu_cores, worker.threads, `${worker.cpu_cores?.toFixed(2) ?? "–"} / ${worker.threads}`),
            ],
            [
              "Memory",
              (worker) =>
                meter(
                  worker.resident_bytes,
                  worker.memory_bytes,
                  `${bytes(worker.resident_bytes)} / ${bytes(worker.memory_bytes)}`,
                ),
            ],
            [
              "Cache",
              (worker) => [bytes(worker.cache_bytes), small(`${bytes(worker.spilled_bytes)} spilled`)],
              "number",
            ],
            [
              "Traffic",
              (worker) => [`${bytes(worker.bytes_read)} read`, small(`${bytes(worker.bytes_sent)} sent`)],
              "number",
            ],
            [
              "Assigned",
              (worker) => [`${worker.assigned_shards} shards`, small(`${worker.query_tasks} SQL tasks`)],
              "number",
            ],
            ["Action", drain, "number"],
          ],
          `No workers, so jobs will wait. Start one with \`sheaf worker --join ${session.location}\`.`,
        ),
      ),
    ];
  });

const Triggers = () =>
  loaded(useApi("Triggers", "/triggers", 10), (triggers) =>
    table(
      triggers,
      [
        ["Trigger", (trigger) => [trigger.name, small(trigger.namespace)]],
        ["Condition", (trigger) => trigger.condition, "wrap"],
        ["Owner", (trigger) => trigger.owner],
        ["Next", (trigger) => time(trigger.next_ms)],
        [
          "Last firing",
          ({ last, message }) => [last ? [badge(last.state), time(last.time_ms)] : "never", small(message)],
          "wrap",
        ],
        ["Job", ({ last }) => jobLink(last?.job)],
      ],
      "No triggers. Add one with `sheaf triggers add`.",
    ),
  );

const Audit = () =>
  loaded(useApi("Audit", "/audit", 30), (records) =>
    table(
      records,
      [
        ["Time", (record) => time(record.time_ms)],
        ["User", (record) => record.user],
        ["Action", (record) => badge(record.action)],
        ["Namespace", (record) => record.namespace],
        ["Object", (record) => [record.object, small(record.detail)], "wrap"],
      ],
      "No records. You see those of the namespaces in which you have the role admin.",
    ),
  );

export const ClusterPage = () => [
  heading("Cluster"),
  session.mode === "store"
    ? panel("", empty("This UI shows a local store. Run `sheaf cluster start`, and then `sheaf ui --remote`."))
    : tabs({
        Overview: () => html`<${Overview} />`,
        Triggers: () => panel("", html`<${Triggers} />`),
        "Audit log": () => panel("", html`<${Audit} />`),
      }),
];
