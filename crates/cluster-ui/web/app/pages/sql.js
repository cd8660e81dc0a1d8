// The SQL editor. Its URL holds the statement, but opening a link never runs it.
import { html, useEffect, useState } from "../../vendor/preact.js";
import { currentNamespace, findDenial, post, session, usePolling } from "../api.js";
import { barChart, chart } from "../charts.js";
import { badge, empty, heading, loaded, notice, panel, select, small, spacer, table, tabs } from "../components.js";
import { SqlEditor } from "../editor.js";
import { duration, number } from "../format.js";
import { param, setParams, url } from "../router.js";

function parseTable(line) {
  const match = line.match(/^\s*([^=]+?)\s*=\s*(.+?)\s*$/);
  if (!match) throw new Error(`"${line}" is not a table. Write NAME=LOCATION, one per line.`);
  return match.slice(1);
}

/** @param {Schemas["Column"]} column */
function profileCard({ name, type, nulls, distinct, frequent, numbers }) {
  const histogram = ({ min, max, histogram: counts }) =>
    chart(
      `Histogram of ${name}`,
      {
        grid: { left: 4, right: 4, top: 4, bottom: 22 },
        tooltip: { trigger: "axis" },
        xAxis: {
          type: "category",
          axisLabel: { interval: 4 },
          data: counts.map((_, bin) => number(min + ((max - min) * bin) / counts.length)),
        },
        yAxis: { show: false },
        series: [{ type: "bar", barCategoryGap: 1, data: counts }],
      },
      130,
    );
  return panel(
    [name, small(`${type} · ${number(distinct)} distinct · ${number(nulls)} null`)],
    numbers
      ? [
          histogram(numbers),
          small(`min ${number(numbers.min)} · mean ${number(numbers.mean)} · max ${number(numbers.max)}`),
        ]
      : barChart(`Frequent values of ${name}`, frequent, 150),
  );
}

/** Shows a plan without wrapping, which would hide its indentation, and emphasizes the operators. */
function planView(plan) {
  const parts = (plan ?? "")
    .split(/^( *[A-Z][\w ]*(?=:|$))/m)
    .map((part, index) => (index % 2 ? html`<b class="accent">${part}</b>` : part));
  return html`<pre class="plan scroll" tabindex="0">${parts}</pre>`;
}

function Plan({ query: { path, body } }) {
  const state = usePolling(body, (options) => post(path, { ...body, explain: true }, options));
  return panel(
    "",
    loaded(state, ({ plan }) => planView(plan)),
  );
}

/** @param {Schemas["SqlResult"]} result */
function resultView(result, query) {
  if (result.plan != null) return panel("Plan", planView(result.plan));
  const fields = result.columns.items;
  return [
    result.warnings.items.map((text) => notice(text, "warn")),
    result.truncated &&
      notice(
        `The results and the profile cover only the first ${number(result.rows.total)} rows. Use sheaf sql for all of them.`,
        "warn",
      ),
    result.columns.total > fields.length &&
      notice(`Only the first ${fields.length} columns are shown. Select fewer.`, "warn"),
    tabs({
      Results: () =>
        panel(
          "",
          small(`${number(result.rows.total)} rows in ${duration(result.seconds * 1000)}`),
          table(
            result.rows,
            fields.map((field, index) => [
              [field.name, small(field.type)],
              (cells) => cells[index] ?? badge("NULL"),
              field.numbers ? "number" : "",
            ]),
            "The query returned no rows.",
          ),
        ),
      Profile: () => html`<div class="cards">${fields.map(profileCard)}</div>`,
      Plan: () => html`<${Plan} query=${query} />`,
    }),
  ];
}

/** Lists the catalog. Choosing a table puts a query of it into the editor. */
function CatalogTables({ namespace, onChoose }) {
  const state = usePolling(namespace, (options) =>
    post(url("/sql", { namespace }), { sql: "SHOW ALL TABLES" }, options),
  );
  const chooser = (/** @type {string[]} */ [database, name]) =>
    html`<button type="button" onClick=${() => onChoose(`${database}.${name}`)}>${database}.${name}</button>`;
  return panel(
    "Catalog",
    loaded(state, ({ rows }) =>
      table(
        rows,
        [
          ["Table", chooser],
          ["Type", (cells) => badge(cells[2].toLowerCase())],
          ["Format", (cells) => cells[3]],
          ["Location", (cells) => cells[4]],
          ["Comment", (cells) => cells[5]],
        ],
        "There are no tables yet. Run `CREATE TABLE` with `sheaf sql`.",
      ),
    ),
  );
}

export function SqlPage() {
  const namespace = currentNamespace();
  const denial = findDenial("analyst", namespace);
  const [state, setState] = useState(/** @type {any} */ ({}));
  useEffect(() => () => state.running?.abort(), [state.running]);
  const [choices, setChoices] = useState(0);
  const choose = (name) => {
    const quoted = name.replace(/[^.]+/g, (part) => (/^[a-z_]\w*$/.test(part) ? part : `\`${part}\``));
    setParams({ sql: `SELECT * FROM ${quoted} LIMIT 100` });
    setChoices(choices + 1);
  };
  const submit = (event) => {
    event.preventDefault();
    const { sql, tables } = Object.fromEntries(new FormData(event.target));
    setParams({ sql, tables });
    const running = new AbortController();
    const execute = async () => {
      const body = {
        sql: `${param("dialect") === "spark" ? "SET dialect = spark; " : ""}${sql}`,
        tables: Object.fromEntries(
          String(tables)
            .split("\n")
            .filter((line) => line.trim())
            .map(parseTable),
        ),
        explain: event.submitter?.name === "explain",
      };
      const path = url("/sql", { namespace });
      return { query: { path, body }, result: await post(path, body, { signal: running.signal }) };
    };
    setState({ running });
    execute()
      .catch((error) => ({ error: error.message }))
      .then((outcome) => running.signal.aborted || setState(outcome));
  };
  const onKeyDown = (event) => {
    if (!denial && event.key === "Enter" && (event.ctrlKey || event.metaKey)) event.currentTarget.requestSubmit();
  };
  const menus = [
    select("Dialect", "dialect", [
      ["", "Sheaf SQL"],
      ["spark", "Spark SQL"],
    ]),
    select("Namespace", "namespace", session.namespaces, namespace),
  ];
  return [
    heading("SQL", spacer(), menus),
    notice(denial, "warn"),
    html`<form class="panel" onSubmit=${submit} onKeyDown=${onKeyDown}>
      <label class="field">Tables
        <textarea name="tables" rows="2" spellcheck=${false} placeholder="sales=/data/sales/" defaultValue=${param("tables")} />
      </label>
      <div class="field">
        <label for="sql">Statement</label>
        <${SqlEditor} key=${choices} id="sql" name="sql" initial=${param("sql")} placeholder="SELECT region, sum(amount) FROM sales GROUP BY region" />
      </div>
      <div class="row">
        <button class="primary" disabled=${!!denial}>Run</button>
        <button name="explain" disabled=${!!denial}>Explain</button>
        ${state.running && html`<button type="button" onClick=${() => setState({})}>Stop</button>`}
        ${small("Ctrl+Enter runs the statement.")}
      </div>
    </form>`,
    notice(state.error),
    state.result
      ? resultView(state.result, state.query)
      : !state.error &&
        empty(
          state.running
            ? "Running… A query waits if the cluster has no worker."
            : "Query the catalog's tables, or name others as `NAME=LOCATION`, one per line.",
        ),
    !denial && html`<${CatalogTables} namespace=${namespace} onChoose=${choose} />`,
  ];
}
