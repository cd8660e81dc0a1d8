// Charts, drawn by Apache ECharts, which is loaded on first use.
import { html, useEffect, useRef, useState } from "../vendor/preact.js";
import { empty, notice } from "./components.js";
import { number } from "./format.js";

export const COLORS = ["#3b7ddd", "#e8842c", "#1fa888", "#a06be0", "#dd5477", "#b39b1d", "#38aed0", "#8994a6"];

function buildTheme(isDark) {
  const [color, line, backgroundColor] = isDark ? ["#aab4c3", "#2c3544", "#0f131a"] : ["#5b6575", "#e3e7ed", "#fff"];
  const stroke = { lineStyle: { color: line } };
  const axis = {
    axisLine: stroke,
    axisTick: stroke,
    splitLine: stroke,
    axisLabel: { color, hideOverlap: true },
    nameTextStyle: { color },
  };
  return {
    color: COLORS,
    categoryAxis: axis,
    valueAxis: axis,
    logAxis: axis,
    timeAxis: axis,
    legend: { textStyle: { color }, pageTextStyle: { color } },
    tooltip: { backgroundColor, borderColor: line, textStyle: { color, fontSize: 12 } },
  };
}

function Chart({ label, option, height }) {
  const element = useRef(/** @type {any} */ (null));
  const [instance, setInstance] = useState(/** @type {any} */ (null));
  const [error, setError] = useState("");
  const { theme } = document.documentElement.dataset;
  useEffect(() => {
    let created;
    let isMounted = true;
    const observer = new ResizeObserver(() => created.resize());
    import("../vendor/echarts.js").then(
      ({ init }) => {
        if (!isMounted || !element.current) return;
        created = init(element.current, buildTheme(theme === "dark"));
        observer.observe(element.current);
        setInstance(created);
      },
      () => setError("The chart library did not load. Reload the page."),
    );
    return () => {
      isMounted = false;
      observer.disconnect();
      created?.dispose();
    };
  }, [theme]);
  useEffect(() => {
    if (!instance || instance.isDisposed()) return;
    // Tooltips are drawn on the canvas, so that a name never becomes HTML.
    const tooltip = { renderMode: "richText", confine: true, valueFormatter: number, ...option.tooltip };
    instance.setOption({ animation: false, ...option, tooltip }, { replaceMerge: ["series"] });
  }, [instance, option]);
  return (
    notice(error) ??
    html`<div class="chart" ref=${element} role="img" aria-label=${label} style=${{ height: `${height}px` }} />`
  );
}

export const chart = (label, option, height = 250) =>
  html`<${Chart} label=${label} option=${option} height=${height} />`;

export const lineChart = (label, series, xAxis, overrides = {}, height = 250) =>
  chart(
    label,
    {
      grid: { left: 52, right: 20, top: 34, bottom: 40 },
      legend: { type: "scroll", top: 0, icon: "circle", itemHeight: 12, itemWidth: 12 },
      tooltip: { trigger: "axis" },
      xAxis: { nameLocation: "middle", nameGap: 24, splitLine: { show: false }, ...xAxis },
      yAxis: { type: "value", scale: true },
      series: series.map((line) => ({
        type: "line",
        showSymbol: line.data.length < 2 || series.every(({ data }) => data.length < 30),
        ...line,
      })),
      ...overrides,
    },
    height,
  );

/** Plots lines of the form [name, curve, column], where column 1 is the training loss and 2 the validation loss. */
export function lossChart(lines, unit = "iteration") {
  const series = lines
    .map(([name, curve, column], index) => ({
      name,
      color: COLORS[index],
      data: curve.filter((point) => point[column] != null).map((point) => [point[0], point[column]]),
    }))
    .filter((line) => line.data.length);
  return series.length
    ? lineChart(`Loss by ${unit}`, series, { type: "value", name: unit, minInterval: 1, max: "dataMax" })
    : empty("The curve appears when training reports this loss.");
}

export const barChart = (label, items, height = 30 + 24 * items.length) =>
  chart(
    label,
    {
      grid: { left: 10, right: 20, top: 0, bottom: 24 },
      xAxis: { type: "value", splitNumber: 3 },
      yAxis: {
        type: "category",
        inverse: true,
        data: items.map((item) => item.name),
        axisLabel: { width: 130, overflow: "truncate" },
      },
      series: [{ type: "bar", barMaxWidth: 14, data: items.map((item) => item.value) }],
    },
    height,
  );
