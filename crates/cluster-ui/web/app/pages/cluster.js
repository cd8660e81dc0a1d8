// Coordinators, workers, queues, triggers and the audit log.
import { html } from "../../vendor/preact.js";
import { findDenial, post, session, useApi } from "../api.js";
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
import { Load, Machines, Usage } from "./fleet.js";
import { Namespaces } from "./namespaces.js";
import { Queries } from "./queries.js";

const drain = (worker) =>
  action({
    label: "Drain",
    denial: findDenial("admin", "*"),
    question: `Drain worker ${worker.id} (${worker.name})? It finishes its work and exits.`,
    run: () => post(`/workers/${worker.id}/drain`),
  });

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
      html`<${Load} />`,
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
              "Reserved",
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
          `No workers. Unless the cluster launches them, start one with \`sheaf worker --join ${session.location}\`.`,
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
        Machines: () => html`<${Machines} />`,
        Queries: () => panel("", html`<${Queries} />`),
        Usage: () => html`<${Usage} />`,
        Namespaces: () => html`<${Namespaces} />`,
        Triggers: () => panel("", html`<${Triggers} />`),
        "Audit log": () => panel("", html`<${Audit} />`),
      }),
];
