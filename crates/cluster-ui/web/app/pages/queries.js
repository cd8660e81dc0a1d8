// The running and recent ad-hoc queries of a cluster, and the plan of one query.
import { findDenial, post, useApi } from "../api.js";
import {
  action,
  badge,
  facts,
  heading,
  link,
  loaded,
  notice,
  panel,
  pre,
  small,
  spacer,
  table,
} from "../components.js";
import { number, runTime, time } from "../format.js";
import { STAGE_COLUMNS, skewNote, stageGraph, taskMeter } from "../stages.js";

const LIVE_SECONDS = 2;

const cancel = (query) =>
  !query.ended_ms &&
  action({
    label: "Cancel query",
    denial: findDenial("editor", query.namespace),
    question: `Stop the query ${query.id} of ${query.owner}?`,
    run: () => post(`/jobs/${query.id}/cancel`),
  });

export const Queries = () =>
  loaded(useApi("Queries", "/queries", LIVE_SECONDS), (queries) =>
    table(
      queries,
      [
        ["Query", (query) => [link(`/cluster/${query.id}`, query.id), small(time(query.started_ms))]],
        ["Statement", (query) => (query.program ? [query.program, small(query.action)] : pre(query.preview)), "wrap"],
        ["Owner", (query) => [query.owner, small(query.namespace)]],
        ["State", (query) => [badge(query.state), small(query.waiting)]],
        ["Tasks", taskMeter],
        ["Duration", runTime, "number"],
        ["Action", cancel, "number"],
      ],
      "No queries. Run one on the SQL page, or with `sheaf sql`.",
    ),
  );

export const QueryPage = ({ segments: [id] }) =>
  loaded(useApi("QueryDetails", `/queries/${id}`, LIVE_SECONDS), ({ query, sql, error, stages }) => [
    heading(`Query ${query.id}`, badge(query.state), spacer(), cancel(query)),
    notice(error),
    notice(query.waiting, "warn"),
    facts({
      Program: query.program,
      Action: query.action,
      Owner: query.owner,
      Namespace: query.namespace,
      Started: time(query.started_ms),
      Duration: runTime(query),
      Rows: number(query.rows),
    }),
    panel("Statement", pre(sql)),
    panel("Plan", stageGraph(stages.items)),
    stages.total > 0 &&
      panel("Tasks", table(stages, [["Stage", (stage) => stage.stage], ...STAGE_COLUMNS]), skewNote()),
  ]);
