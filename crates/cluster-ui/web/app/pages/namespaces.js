// Namespaces, their quotas and their roles.
import { currentNamespace, findDenial, post, session, useApi } from "../api.js";
import { action, badge, loaded, panel, pre, row, table } from "../components.js";
import { bytes, money } from "../format.js";

const QUOTAS = {
  "Running jobs": "max_running_jobs",
  "Queued jobs": "max_queued_jobs",
  "Running queries": "max_running_queries",
  "Monthly budget": "monthly_budget",
};

/** Sends only the quotas that were edited, so that another administrator's change to the others stays. */
async function saveQuotas(namespace, values) {
  const changes = {};
  for (const [label, key] of Object.entries(QUOTAS)) {
    if (!/^\d+(\.\d+)?$/.test(values[label].trim())) throw new Error(`${label} must be a number, such as 10.`);
    if (Number(values[label]) !== namespace[key]) changes[key] = Number(values[label]);
  }
  await post(`/namespaces/${encodeURIComponent(namespace.name)}/quotas`, changes);
}

const editQuotas = (namespace) =>
  action({
    label: "Edit quotas",
    denial: findDenial("admin", "*"),
    question: `Quotas of ${namespace.name}. 0 removes a limit, or selects the default number of queries.`,
    fields: Object.fromEntries(Object.entries(QUOTAS).map(([label, key]) => [label, namespace[key]])),
    run: (values) => saveQuotas(namespace, values),
  });

const grant = (namespace) =>
  action({
    label: "Grant role",
    denial: Object.values(session.roles).includes("admin") ? "" : findDenial("admin", namespace),
    question:
      "The role is viewer, analyst, editor or admin, and replaces the user's role there. * means all namespaces.",
    fields: { User: "", Namespace: namespace, Role: "viewer" },
    run: (values) => post("/roles", { user: values.User, namespace: values.Namespace, role: values.Role }),
  });

const revoke = ({ user, namespace, role }) =>
  action({
    label: "Revoke",
    denial: findDenial("admin", namespace),
    question: `Revoke the role ${role} of ${user} in ${namespace}?`,
    run: () => post("/roles", { user, namespace, role: null }),
  });

export const Namespaces = () =>
  loaded(useApi("Namespaces", "/namespaces", 10), ({ namespaces, roles }) => [
    panel(
      "Namespaces and quotas",
      table(
        namespaces,
        [
          ["Namespace", (entry) => [entry.name, " ", entry.allow_python && badge("Python")]],
          ["Locations", (entry) => pre(entry.allowed_locations.join("\n"))],
          ["Running jobs", (entry) => entry.max_running_jobs || "no limit", "number"],
          ["Queued jobs", (entry) => entry.max_queued_jobs || "no limit", "number"],
          ["Running queries", (entry) => entry.max_running_queries, "number"],
          ["Uploads", (entry) => bytes(entry.max_upload_bytes), "number"],
          ["Monthly budget", (entry) => (entry.monthly_budget ? money(entry.monthly_budget) : "no limit"), "number"],
          ["Action", editQuotas, "number"],
        ],
        "No namespaces. Create one with `sheaf namespaces create`.",
      ),
    ),
    panel(
      "Roles",
      table(roles, [
        ["User", (binding) => binding.user],
        ["Namespace", (binding) => (binding.namespace === "*" ? "all" : binding.namespace)],
        ["Role", (binding) => badge(binding.role)],
        ["Action", revoke, "number"],
      ]),
      row(grant(namespaces.items[0]?.name ?? currentNamespace())),
    ),
  ]);
