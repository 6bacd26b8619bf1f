// The charts over time. Most have one line for each node; slow requests and errors are stacked bars.

import {
  byName, bytes, colour, count, cpu, duration, element, note, percent, plural, selectable, shortId, show, styled, sum, swatch, table, timeOfDay,
  titled,
} from "./format.js";
import { AXIS, POWERS_OF_TWO, createPlot } from "./plot.js";

const SPAN_SECONDS_MIN = 60;
const TOOLTIP_ROWS_MAX = 8;
/** With more nodes, lines are thin. */
const FEW_NODES = 8;
/** The colours of causes and error codes. A chart adds up any further kinds as "others". */
const KIND_COLOURS = ["#d1495b", "#5468c4", "#dba11c", "#2a8c99", "#a765b5"];
const GREY = "#8892a4";
/** The colours of the events that are marked on the time axis, the most important event first. */
const MARK_TONES = { loss: "bad", failover: "warn", join: "good" };
/** The room that the label of a mark needs. */
const MARK_LABEL_PX = 44;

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

/** Returns the name, the count and the rate of each kind in a field, such as `errors`, of these samples of nodes. */
const kindsOf = (nodes, field) =>
  nodes.flatMap((it) => Object.entries(it[field] ?? {}).map(([name, count]) => ({ name, count, rate: (1000 * count) / it.counted_ms })));
const totalRate = (nodes, field) => sum(kindsOf(nodes, field), (it) => it.rate);

// The keys are the values of `data-chart` in the page. `value` takes the sample of one node, and `total` takes those of all nodes.
// `top` is the lowest upper end of the axis. A chart with `kinds` shows the rates in that field instead of a line for each node.
// The figure of a chart with `hasPeak` is that of the highest node now, so its caption also names the highest point of the chart.
const DEFINITIONS = {
  requests: { title: "Requests/s", hint: "lines include forwarded requests", format: count, top: 10, value: (it) => it.requests,
    totalName: "from clients", total: (all) => sum(all, (it) => it.client_requests) },
  latency: { title: "Latency p99", hint: "what clients wait; grey is the slowest request", format: duration, isLogarithmic: true,
    value: (it) => it.p99_nanos, backdrop: { name: "slowest request", value: (all) => highest(all, "max_nanos") },
    hasPeak: true, total: (all) => highest(all, "p99_nanos") },
  median: { title: "Latency p50", hint: "what a typical request waits", format: duration, isLogarithmic: true, value: (it) => it.p50_nanos,
    hasPeak: true, total: (all) => highest(all, "p50_nanos") },
  slow: { title: "Slow requests/s", hint: "by cause", format: count, top: 2, kinds: "slow", empty: "No request has been slow",
    totalName: "now", total: (all) => totalRate(all, "slow") },
  errors: { title: "Errors/s", hint: "error replies, by code", format: count, top: 2, kinds: "errors", empty: "No client has had an error",
    totalName: "now", total: (all) => totalRate(all, "errors") },
  cpu: { title: "CPU", hint: "100% is one core", format: cpu, top: 100, value: (it) => it.cpu_ms,
    hasPeak: true, total: (all) => highest(all, "cpu_ms") },
  hits: { title: "Hit ratio", format: percent, steps: [25, 50], top: 100, isFixed: true, value: (it) => hitRatio([it]),
    totalName: "overall", total: hitRatio },
  evictions: { title: "Evictions/s", format: count, top: 10, value: (it) => it.evictions,
    totalName: "in total", total: (all) => sum(all, (it) => it.evictions) },
  memory: { title: "Memory", format: bytes, steps: POWERS_OF_TWO, top: 1024, value: (it) => it.memory,
    totalName: "in total", total: (all) => sum(all, (it) => it.memory) },
  lag: { title: "Replication lag", format: bytes, steps: POWERS_OF_TWO, top: 1024, value: (it) => it.lag,
    hasPeak: true, total: (all) => highest(all, "lag") },
};

const charts = [...document.querySelectorAll("[data-chart]")].map((section) => {
  const parts = { figure: element("b"), caption: element("small", "number"), frame: element("div", "plot"), legend: element("div", "legend"), calm: note("") };
  const chart = { ...DEFINITIONS[section.dataset.chart], ...parts, marks: element("div"), tooltip: element("div", "tooltip") };
  const heading = element("h2", "", chart.title, chart.figure, element("small", "", chart.hint ?? ""), chart.caption);
  chart.frame.append(chart.calm);
  section.append(heading, chart.frame, chart.legend);
  return chart;
});

/** Returns the options of uPlot for a line. A value without neighbours becomes a dot, because a line would not show it. */
function lineStyle(width, colour) {
  const filter = ({ data }, line) => data[line].flatMap((it, index, all) => (it != null && all[index - 1] == null && all[index + 1] == null ? [index] : []));
  return { width, points: { show: false, size: 4, fill: colour, filter } };
}

/** Returns one series for each node, and the chart's backdrop if it has one. A series has one value for each sample. */
function nodeSeries({ value, backdrop }, samples) {
  const ids = [...new Set(samples.flatMap((sample) => Object.keys(sample.nodes)))].sort(byName);
  const lines = ids.map((id) => ({
    id, name: shortId(id), colour: colour(id), style: lineStyle(ids.length > FEW_NODES ? 1 : 1.5, colour(id)),
    values: samples.map(({ nodes }) => (nodes[id] ? value(nodes[id]) : null)),
  }));
  if (!backdrop) return lines;
  const values = samples.map(({ nodes }) => backdrop.value(Object.values(nodes)));
  return [{ name: backdrop.name, colour: GREY, style: { ...lineStyle(1.25, GREY), fill: `${GREY}26` }, values }, ...lines];
}

/** Returns one series for each of the most frequent causes or error codes, summed over the nodes. `total` is a number of requests. */
function kindSeries(chart, samples) {
  const kinds = new Map();
  samples.forEach(({ nodes }, index) => {
    for (const { name, count, rate } of kindsOf(Object.values(nodes), chart.kinds)) {
      if (!kinds.has(name)) kinds.set(name, { name, values: samples.map(() => null), total: 0 });
      kinds.get(name).values[index] += rate;
      kinds.get(name).total += count;
    }
  });
  const all = [...kinds.values()];
  const shown = all.sort((a, b) => b.total - a.total).splice(0, KIND_COLOURS.length);
  // A kind keeps its colour while it is in the chart.
  for (const kind of shown) kind.colour = chart.series?.find((it) => it.name === kind.name)?.colour;
  for (const kind of shown) kind.colour ??= KIND_COLOURS.find((free) => !shown.some((it) => it.colour === free));
  const others = { name: "others", colour: GREY, total: sum(all, (it) => it.total), values: samples.map((_, index) => sum(all, (it) => it.values[index]) || null) };
  const paths = uPlot.paths.bars({ size: [1, Infinity, 2], align: -1 });
  return [...shown, ...(all.length ? [others] : [])].map((it) => ({ ...it, style: { width: 0, fill: it.colour, paths } }));
}

/** Returns the heights of stacked bars. The bars of each series cover the lower part of those before. */
const stacked = (series) => series.map(({ values }, level) => values.map((own, index) => own && sum(series.slice(level), (it) => it.values[index])));

/** Returns the options of uPlot for the scale and the axis of the values. */
function valueAxis({ isLogarithmic, isFixed, top, steps, format }) {
  const axis = { ...AXIS, size: 60, space: 24, values: (_plot, ticks) => ticks.map(format), ...(steps && { incrs: steps }) };
  if (!isLogarithmic) return [{ range: (_plot, _min, max) => [0, isFixed ? top : Math.max(top, max * 1.1)] }, axis];
  // The axis runs between powers of ten, and includes at least 100 µs to 1 ms.
  const range = (_plot, min, max) => [10 ** Math.floor(Math.log10(Math.min(min || 1e5, 1e5))), 10 ** Math.ceil(Math.log10(Math.max(max, 1e6)))];
  const splits = (_plot, _axis, min, max) => Array.from({ length: Math.round(Math.log10(max / min)) + 1 }, (_, power) => min * 10 ** power);
  return [{ distr: 3, range }, { ...axis, splits, filter: (_plot, ticks) => ticks }];
}

/** Creates the plot anew, which uPlot needs when the series change. */
function replacePlot(chart, data) {
  const timeLabels = (_plot, ticks, _axis, _space, step) => ticks.map((it) => timeOfDay(it * 1000).slice(0, step < 60 ? 8 : 5));
  const [scale, axis] = valueAxis(chart);
  const options = {
    focus: { alpha: 0.12 },
    cursor: { y: false, drag: { x: false }, points: { show: false } },
    scales: { x: { range: ({ data: [times] }) => [Math.min(times[0], times.at(-1) - SPAN_SECONDS_MIN), times.at(-1)] }, y: scale },
    axes: [{ ...AXIS, size: 22, space: 72, grid: { show: false }, values: timeLabels }, axis],
    series: [{}, ...chart.series.map((it) => ({ stroke: it.colour, pxAlign: 0, points: { show: false }, ...it.style }))],
    hooks: { setCursor: [(plot) => showTooltip(chart, plot)], draw: [(plot) => showMarks(chart, plot)] },
  };
  chart.plot?.destroy();
  chart.tooltip.hidden = true;
  chart.plot = createPlot(chart.frame, options, data);
  chart.plot.over.append(chart.marks, chart.tooltip);
}

const seriesLabel = ({ id, name, colour }, className) => titled(id ?? name, element("span", className, swatch(colour), name));
const eventLeft = (plot, event) => plot.valToPos(event.at_ms / 1000, "x");

/** Marks losses, failovers and joins. Where labels would overlap, only the most important event gets one. */
function showMarks({ marks, events }, plot) {
  const labelled = [];
  const mark = (event) => {
    const left = eventLeft(plot, event);
    // A label at the left edge would run into the axis.
    const hasRoom = left > MARK_LABEL_PX / 2 && labelled.every((it) => Math.abs(it - left) > MARK_LABEL_PX);
    if (hasRoom) labelled.push(left);
    return styled({ left: `${left}px` }, element("div", `mark ${MARK_TONES[event.kind]}`, hasRoom ? element("span", "", event.kind) : ""));
  };
  const inRange = events.filter(({ at_ms }) => at_ms / 1000 >= plot.scales.x.min && at_ms / 1000 <= plot.scales.x.max);
  show(marks, ...inRange.map(mark).reverse());
}

/** Lists the series that are nearest to the pointer, and names the marked event under the pointer. */
function showTooltip({ tooltip, series, events, format }, plot) {
  const { idx, left, top } = plot.cursor;
  tooltip.hidden = idx == null;
  if (tooltip.hidden) return;
  const distance = (it) => (it.id ? Math.abs(plot.valToPos(it.value, "y") - top) : 0);
  const all = series.map((it) => ({ ...it, value: it.values[idx] })).filter((it) => it.value != null);
  const rows = all.sort((a, b) => distance(a) - distance(b)).slice(0, TOOLTIP_ROWS_MAX).sort((a, b) => b.value - a.value);
  const columns = [[timeOfDay(plot.data[0][idx] * 1000), "", (it) => seriesLabel(it, "node")], ["", "number", (it) => format(it.value)]];
  const event = events.find((it) => Math.abs(eventLeft(plot, it) - left) < 8);
  tooltip.replaceChildren(table(rows, columns), event ? element("p", MARK_TONES[event.kind], event.text) : "");
  const fitsRight = left + tooltip.offsetWidth < plot.over.clientWidth;
  tooltip.style.left = `${Math.max(-plot.over.offsetLeft, fitsRight ? left + 12 : left - tooltip.offsetWidth - 12)}px`;
}

/** Returns the entry of a series in the legend. The entry of a node selects the node, like its row in the table. */
function legendEntry(series) {
  const entry = seriesLabel(series);
  if (series.id) selectable(series.id, entry).dataset.node = series.id;
  if (series.total) entry.append(element("small", "", ` (${plural(series.total, "request")})`));
  return entry;
}

/** Draws the charts of the tab that is shown. There must be at least one sample. */
export function showCharts(samples, events) {
  const latest = Object.values(samples.at(-1).nodes);
  const identity = (series) => JSON.stringify(series?.map((it) => [it.name, it.colour]));
  for (const chart of charts.filter((it) => it.frame.clientWidth)) {
    const series = chart.kinds ? kindSeries(chart, samples) : nodeSeries(chart, samples);
    const isSame = identity(series) === identity(chart.series);
    const data = [samples.map((it) => it.at_ms / 1000), ...(chart.kinds ? stacked(series) : series.map((it) => it.values))];
    chart.series = series;
    chart.events = Object.keys(MARK_TONES).flatMap((kind) => events.filter((it) => it.kind === kind));
    if (isSame) chart.plot.setData(data);
    else replacePlot(chart, data);
    chart.plot.root.hidden = !series.length;
    show(chart.calm, chart.empty && !series.length ? `${chart.empty} since ${timeOfDay(samples[0].at_ms)}.` : "");
    show(chart.legend, ...series.map(legendEntry));
    show(chart.figure, chart.format(latest.length ? chart.total(latest) : null));
    const peak = () => series.flatMap((it) => it.values).reduce((a, b) => (a == null || b > a ? b : a), null);
    show(chart.caption, chart.hasPeak ? `now; peak ${chart.format(peak())}` : chart.totalName);
  }
}

/** Dims all lines but that of one node; none without an id. */
export function focusCharts(id) {
  for (const { plot, series } of charts) plot?.setSeries((id && series.findIndex((it) => it.id === id) + 1) || null, { focus: true });
}
