// The charts, with one line for each node.

import { byName, bytes, colour, count, cpu, duration, element, nodeLabel, percent, sum, table, timeOfDay } from "./format.js";

const HEIGHT = 112;
const SPAN_SECONDS_MIN = 60;
const TOOLTIP_ROWS_MAX = 8;
/** With more nodes, lines are thin. */
const FEW_NODES = 8;
const AXIS = { stroke: "#7c8698", font: "11px Inter, system-ui, sans-serif", ticks: { show: false }, grid: { stroke: "#8892a426", width: 1 } };
const POWERS_OF_TWO = Array.from({ length: 50 }, (_, power) => 2 ** power);

/** Returns the percentage of lookups that found their key in these samples of nodes; null without lookups. */
export function hitRatio(nodes) {
  const [hits, misses] = [sum(nodes, (it) => it?.hits), sum(nodes, (it) => it?.misses)];
  return hits + misses ? (100 * hits) / (hits + misses) : null;
}

/** Returns the highest value of a field in these samples of nodes; null if no sample has the field. */
function highest(nodes, field) {
  const values = nodes.map((it) => it[field]).filter((it) => it != null);
  return values.length ? Math.max(...values) : null;
}

// `value` takes the sample of one node, `total` those of all. `top` is the lowest upper end of the axis.
const CHARTS = [
  { title: "Requests/s", hint: "lines include forwarded requests", format: count, top: 10, value: (it) => it.requests,
    totalName: "from clients", total: (all) => sum(all, (it) => it.client_requests) },
  { title: "Latency p99", hint: "execution time, without waiting", format: duration, top: 4000, value: (it) => it.p99_nanos,
    totalName: "slowest node", total: (all) => highest(all, "p99_nanos") },
  { title: "CPU", hint: "100% is one core", format: cpu, top: 100, value: (it) => it.cpu_ms,
    totalName: "busiest node", total: (all) => highest(all, "cpu_ms") },
  { title: "Hit ratio", format: percent, steps: [50], top: 100, isFixed: true, value: (it) => hitRatio([it]),
    totalName: "overall", total: hitRatio },
  { title: "Evictions/s", format: count, top: 10, value: (it) => it.evictions,
    totalName: "in total", total: (all) => sum(all, (it) => it.evictions) },
  { title: "Memory", format: bytes, steps: POWERS_OF_TWO, top: 1024, value: (it) => it.memory,
    totalName: "in total", total: (all) => sum(all, (it) => it.memory) },
  { title: "Replication lag", format: bytes, steps: POWERS_OF_TWO, top: 1024, value: (it) => it.lag,
    totalName: "highest", total: (all) => highest(all, "lag") },
];

for (const chart of CHARTS) {
  Object.assign(chart, { figure: element("b"), frame: element("div"), tooltip: element("div", "tooltip") });
  const heading = element("h2", "", chart.title, chart.figure, element("small", "", chart.hint ?? ""), element("small", "number", chart.totalName));
  document.getElementById("charts").append(element("section", "", heading, chart.frame));
  new ResizeObserver(() => chart.plot?.setSize({ width: chart.frame.clientWidth, height: HEIGHT })).observe(chart.frame);
}

function createPlot(chart, ids, data) {
  const timeLabels = (_plot, ticks, _axis, _space, step) => ticks.map((it) => timeOfDay(it * 1000).slice(0, step < 60 ? 8 : 5));
  const options = {
    width: chart.frame.clientWidth,
    height: HEIGHT,
    padding: [8, 22, 0, 0],
    legend: { show: false },
    focus: { alpha: 0.12 },
    cursor: { y: false, drag: { x: false }, points: { show: false } },
    scales: {
      x: { range: ({ data: [times] }) => [Math.min(times[0], times.at(-1) - SPAN_SECONDS_MIN), times.at(-1)] },
      y: { range: (_plot, _min, max) => [0, chart.isFixed ? chart.top : Math.max(chart.top, max * 1.1)] },
    },
    axes: [
      { ...AXIS, size: 22, space: 64, grid: { show: false }, values: timeLabels },
      { ...AXIS, size: 56, space: 18, ...(chart.steps && { incrs: chart.steps }), values: (_plot, ticks) => ticks.map(chart.format) },
    ],
    series: [{}, ...ids.map((id) => ({ stroke: colour(id), pxAlign: 0, width: ids.length > FEW_NODES ? 1 : 1.75, points: { show: false } }))],
    hooks: { setCursor: [(plot) => showTooltip(chart, plot)] },
  };
  chart.plot?.destroy();
  chart.ids = ids;
  chart.tooltip.hidden = true;
  chart.plot = new uPlot(options, data, chart.frame);
  chart.plot.over.append(chart.tooltip);
}

/** Lists the nodes whose lines are nearest to the pointer. */
function showTooltip({ tooltip, ids, format }, plot) {
  const { idx, left, top } = plot.cursor;
  tooltip.hidden = idx == null;
  if (tooltip.hidden) return;
  const distance = (it) => Math.abs(it.value - plot.posToVal(top, "y"));
  const all = ids.map((id, line) => ({ id, value: plot.data[line + 1][idx] })).filter((it) => it.value != null);
  const rows = all.sort((a, b) => distance(a) - distance(b)).slice(0, TOOLTIP_ROWS_MAX).sort((a, b) => b.value - a.value);
  tooltip.replaceChildren(table(rows, [[timeOfDay(plot.data[0][idx] * 1000), "", (it) => nodeLabel(it.id)], ["", "number", (it) => format(it.value)]]));
  const fitsRight = left + tooltip.offsetWidth < plot.over.clientWidth;
  tooltip.style.left = `${Math.max(-plot.over.offsetLeft, fitsRight ? left + 12 : left - tooltip.offsetWidth - 12)}px`;
}

/** Draws the samples, of which there must be one at least. */
export function showCharts(samples) {
  const ids = [...new Set(samples.flatMap((sample) => Object.keys(sample.nodes)))].sort(byName);
  const latest = Object.values(samples.at(-1).nodes);
  for (const chart of CHARTS) {
    const lines = ids.map((id) => samples.map(({ nodes }) => (nodes[id] ? chart.value(nodes[id]) : null)));
    const data = [samples.map((sample) => sample.at_ms / 1000), ...lines];
    if (chart.ids?.join() === ids.join()) chart.plot.setData(data);
    else createPlot(chart, ids, data);
    chart.figure.textContent = chart.format(latest.length ? chart.total(latest) : null);
  }
}

/** Dims all lines but that of one node; none without an id. */
export function focusCharts(id) {
  for (const { plot, ids } of CHARTS) plot?.setSeries(ids.indexOf(id) + 1 || null, { focus: true });
}
