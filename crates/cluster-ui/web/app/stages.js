// The stages of a distributed query, as table columns and as a graph.
import { html } from "../vendor/preact.js";
import { badge, empty, meter, row, small, spacer } from "./components.js";
import { bytes, duration, number } from "./format.js";

const NODE = { width: 230, height: 128, gapX: 48, gapY: 16 };

function skew(spread, format) {
  if (!spread) return null;
  const ratio = spread[2] / Math.max(spread[1], 1);
  return [
    badge(ratio > 100 ? "over 100×" : `${ratio.toFixed(1)}×`, ratio >= 3 ? "warn" : "quiet"),
    small(spread.map(format).join(" / ")),
  ];
}

export const taskMeter = ({ tasks, tasks_done }) => meter(tasks_done, tasks, `${tasks_done} / ${tasks}`);

/** @type {[string, (stage: any) => unknown, string?][]} */
export const STAGE_COLUMNS = [
  ["Operators", (stage) => stage.description, "wrap"],
  ["State", (stage) => badge(stage.state)],
  ["Tasks", taskMeter],
  ["Rows", (stage) => number(stage.rows), "number"],
  ["Task time", (stage) => duration(1000 * stage.seconds), "number"],
  [
    "Peak memory",
    (stage) => [bytes(stage.peak_memory_bytes), small(`${bytes(stage.spilled_bytes)} spilled`)],
    "number",
  ],
  ["Scanned", (stage) => bytes(stage.scanned_bytes), "number"],
  [
    "Shuffled",
    (stage) => [bytes(stage.shuffled_bytes), small(`${bytes(stage.replicated_bytes)} replicated`)],
    "number",
  ],
  ["Row skew", (stage) => skew(stage.task_rows, number), "number"],
  ["Time skew", (stage) => skew(stage.task_ms, duration), "number"],
];

export const skewNote = () =>
  small("Skew is the largest task divided by the median one. Below it are the minimum, median and maximum.");

/** Returns the position of each stage, one column to the left of its first consumer. Consumers have higher numbers. */
function placeStages(stages) {
  const depths = new Map();
  for (const { stage, consumers } of [...stages].reverse())
    depths.set(stage, Math.max(0, ...consumers.map((consumer) => (depths.get(consumer) ?? -1) + 1)));
  const deepest = Math.max(...depths.values());
  const counts = Array(deepest + 1).fill(0);
  const places = new Map();
  for (const { stage } of stages) {
    const column = deepest - depths.get(stage);
    places.set(stage, { x: column * (NODE.width + NODE.gapX), y: counts[column]++ * (NODE.height + NODE.gapY) });
  }
  return places;
}

function drawEdge(from, to) {
  const [startX, startY, endY] = [from.x + NODE.width, from.y + NODE.height / 2, to.y + NODE.height / 2];
  const middle = (startX + to.x) / 2;
  return html`<path d=${`M${startX},${startY} C${middle},${startY} ${middle},${endY} ${to.x},${endY} m-7,-5 l7,5 l-7,5`} />`;
}

function drawNode(stage, { x, y }) {
  const style = { left: `${x}px`, top: `${y}px`, width: `${NODE.width}px`, height: `${NODE.height}px` };
  const running = stage.tasks_running ? `, ${stage.tasks_running} running` : "";
  const progress = `${stage.tasks_done} / ${stage.tasks} tasks${running}, ${number(stage.rows)} rows`;
  return html`<div class="panel" style=${style} role="group" aria-label="Stage ${stage.stage}">
    ${row(html`<b>Stage ${stage.stage}</b>`, spacer(), badge(stage.state))}
    <p title=${stage.description}>${stage.description}</p>${meter(stage.tasks_done, stage.tasks, small(progress))}
  </div>`;
}

/** @param {Schemas["QueryDetails"]["stages"]["items"]} stages */
export function stageGraph(stages) {
  if (!stages.length) return empty("The stages appear when the query has been planned.");
  const places = placeStages(stages);
  const extent = (axis) => Math.max(...[...places.values()].map((place) => place[axis]));
  const edges = stages.flatMap(({ stage, consumers }) =>
    consumers.filter((to) => places.has(to)).map((to) => drawEdge(places.get(stage), places.get(to))),
  );
  return html`<div class="scroll graph" tabindex="0">
    <svg width=${extent("x") + NODE.width} height=${extent("y") + NODE.height} aria-hidden="true">${edges}</svg>
    ${stages.map((stage) => drawNode(stage, places.get(stage.stage)))}
  </div>`;
}
