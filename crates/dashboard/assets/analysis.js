// The analysis of the cache: the forecast of the hit ratio, the reasons for misses, and the key prefixes.

import { bytes, count, element, keyName, meter, note, ratio, show, styled, swatch, table, titled } from "./format.js";
import { AXIS, POWERS_OF_TWO, createPlot } from "./plot.js";

/** A smaller change of the hit ratio is described as no change. */
const CHANGE_MIN = 0.001;
/** The room above and below the curve, as a hit ratio. It also makes a negligible gain look flat. */
const CURVE_MARGIN = 0.04;
/** The field, the colour and the explanation of each reason for a miss. */
const REASONS = [
  ["evicted", "#d1495b", "The key was removed to make room. More memory can help."],
  ["expired", "#dba11c", "The key's TTL had ended. A longer TTL can help."],
  ["deleted", "#5468c4", "A client had deleted the key."],
  ["unknown", "#8892a4", "The key never existed, or was removed long ago."],
];

const frame = document.getElementById("curve");
const points = element("div");
let plot;
/** The scenarios that the curve marks. */
let marked = [];

/** Returns the present cluster and the three changes that the forecast covers. An unknown `hitRatio` is null. */
function scenarios(now, { nodes, memory_bytes: memory, one_node_less, one_node_more, twice_the_memory }) {
  return [
    { name: "One node less", label: "−1 node", style: "less", colour: "var(--warn)", memory: memory - memory / nodes, hitRatio: one_node_less },
    { name: "Now", label: "now", style: "now", colour: "var(--text)", memory, hitRatio: now },
    { name: "One node more", label: "+1 node", style: "more", colour: "var(--good)", memory: memory + memory / nodes, hitRatio: one_node_more },
    { name: "Twice the memory", label: "2× memory", style: "twice", colour: "var(--info)", memory: 2 * memory, hitRatio: twice_the_memory },
  ].filter((it) => it.memory > 0);
}

/** Describes how a scenario changes the number of misses, which is the load on the database behind the cache. */
function describeChange(now, { style, hitRatio }) {
  if (hitRatio == null) return "unknown";
  if (style === "now" || now == null) return "";
  if (Math.abs(hitRatio - now) < CHANGE_MIN) return "no change";
  if (now === 1) return "more misses";
  const factor = (1 - hitRatio) / (1 - now);
  if (factor >= 2) return `${count(+factor.toFixed(1))} times the misses`;
  return `${Math.max(1, Math.round(100 * Math.abs(factor - 1)))}% ${factor < 1 ? "fewer" : "more"} misses`;
}

/** Returns a sentence that says whether another node would help. */
function verdict(now, { one_node_more: more }) {
  if (now == null || more == null) return "There is not enough data yet to tell whether another node would help.";
  if (more - now < CHANGE_MIN) return "Another node would not raise the hit ratio.";
  return `Another node would raise the hit ratio from ${ratio(now)} to ${ratio(more)}.`;
}

/** Returns the hit ratio of a scenario, with its memory and its change of the misses. */
function figure(now, scenario) {
  const details = [bytes(scenario.memory), describeChange(now, scenario)].map((text) => element("small", "", text));
  return element("div", "", swatch(scenario.colour), scenario.name, element("b", "", ratio(scenario.hitRatio)), ...details);
}

/** Marks the scenarios in the plot of the curve. */
function showPoints(plot) {
  show(points, ...marked.map(({ label, style, colour, memory, hitRatio }) => {
    const place = { left: `${plot.valToPos(memory, "x")}px`, top: `${plot.valToPos(hitRatio, "y")}px`, color: colour };
    return styled(place, element("div", `point ${style}`, element("span", "", label)));
  }));
}

/** Draws the hit ratio over the memory. The axes also include the marked scenarios, which need not lie on the curve. */
function showCurve(curve) {
  const data = [curve.map((it) => it.memory_bytes), curve.map((it) => it.hit_ratio)];
  if (plot) return plot.setData(data);
  const memoryRange = ({ data: [sizes] }) => [0, Math.max(...sizes, ...marked.map((it) => it.memory * 1.2))];
  const ratioRange = (_plot, min, max) => {
    const all = [min, max, ...marked.map((it) => it.hitRatio)];
    return [Math.max(0, Math.min(...all) - CURVE_MARGIN), Math.min(1, Math.max(...all) + CURVE_MARGIN)];
  };
  const options = {
    cursor: { show: false },
    scales: { x: { time: false, range: memoryRange }, y: { range: ratioRange } },
    axes: [
      { ...AXIS, size: 22, space: 56, incrs: POWERS_OF_TWO, values: (_plot, ticks) => ticks.map(bytes) },
      { ...AXIS, size: 42, space: 30, values: (_plot, ticks) => ticks.map(ratio) },
    ],
    series: [{}, { stroke: "#8892a4", fill: "#8892a41a", width: 2, pxAlign: 0, points: { show: false } }],
    hooks: { draw: [showPoints] },
  };
  plot = createPlot(frame, options, data);
  plot.over.append(points);
}

function showForecast(now, forecast) {
  frame.hidden = !(forecast?.curve.length > 1);
  if (!forecast) return show("forecast", element("p", "", now == null ? "" : `The hit ratio is ${ratio(now)}. `, "There is no forecast."));
  const all = scenarios(now, forecast);
  marked = all.filter((it) => it.hitRatio != null);
  show("forecast", element("p", "", verdict(now, forecast)), element("div", "figures", ...all.map((it) => figure(now, it))));
  if (!frame.hidden) showCurve(forecast.curve);
}

function showMisses(misses) {
  const row = ([reason, colour, explanation]) => element(
    "div", "", element("span", "", swatch(colour), reason), element("b", "", ratio(misses[reason])), meter([misses[reason], colour]), element("small", "", explanation),
  );
  show("misses", ...(misses ? REASONS.map(row) : [note("There is not enough data yet to tell the reasons.")]));
}

/** Returns a bar of the reasons for the misses of a prefix, and names the most frequent reason. */
function reasonsOfPrefix({ misses }) {
  if (!misses) return "";
  const describe = ([reason]) => `${ratio(misses[reason])} ${reason}`;
  const main = REASONS.reduce((a, b) => (misses[b[0]] > misses[a[0]] ? b : a));
  const bar = meter(...REASONS.map(([reason, colour]) => [misses[reason], colour]));
  return titled(REASONS.map(describe).join(", "), element("span", "", bar, describe(main)));
}

function showPrefixes(prefixes) {
  show("prefixes", !prefixes.length ? note("There is not enough data yet to group the keys.") : table(prefixes, [
    ["Prefix", "fill", (it) => (it.prefix == null ? "all other keys" : keyName(it.prefix))],
    ["DB", "database", (it) => String(it.db ?? "")],
    ["Keys", "number", (it) => count(it.keys)],
    ["Memory", "number", (it) => bytes(it.memory_bytes)],
    ["Share", "number optional", (it) => [ratio(it.memory_share), meter([it.memory_share])]],
    ["Commands/s", "number", (it) => count(it.commands_per_second)],
    ["CPU", "number", (it) => ratio(it.cpu_share)],
    ["Without TTL", "number", (it) => ratio(it.without_ttl_share)],
    ["Hit ratio", "number", (it) => ratio(it.hit_ratio)],
    ["Misses", "reasons", reasonsOfPrefix],
  ]));
}

/** Fills the panels of the analysis, which is null until the nodes have reported their samples. */
export function showAnalysis(analysis) {
  if (!analysis) {
    frame.hidden = true;
    show("analysis-notes");
    return ["forecast", "misses", "prefixes"].forEach((panel) => show(panel, note("Loading the samples of the nodes…")));
  }
  showForecast(analysis.hit_ratio, analysis.forecast);
  show("analysis-notes", ...analysis.notes.map(note));
  showMisses(analysis.misses);
  showPrefixes(analysis.prefixes);
}
