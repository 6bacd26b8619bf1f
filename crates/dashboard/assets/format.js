// Numbers as text, and the elements that several panels use. Strings only ever become text nodes.

const MISSING = "–";
const COLOURS = ["#3d7be0", "#17a589", "#e8a02e", "#9163d9", "#e0609a", "#3bb4d8", "#86ad35", "#d9703c"];
const compact = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
/** The index of the colour of each node id. */
const colourIndices = new Map();

export const count = (value) => (value == null ? MISSING : compact.format(value));
export const exact = (value) => value.toLocaleString("en");
export const plural = (value, noun) => `${exact(value)} ${noun}${value === 1 ? "" : "s"}`;
export const percent = (value) => (value == null ? MISSING : `${+value.toFixed(1)}%`);
/** Formats a fraction from 0 to 1 as a percentage. */
export const ratio = (value) => percent(value == null ? null : 100 * value);
export const timeOfDay = (ms) => new Date(ms).toLocaleTimeString("en-GB");
/** Formats the milliseconds of CPU time in one second as a share of one core. */
export const cpu = (ms) => percent(ms == null ? null : Math.round(ms / 10));
/** Returns the keys of a node, like `NodeRow::counted_keys`; null if it has not counted any of its slots yet. */
export const keysOf = (node) => (!node.slots ? 0 : node.counted_slots ? node.keys : null);
export const sum = (items, value) => items.reduce((total, item) => total + (value(item) ?? 0), 0);
export const byName = new Intl.Collator("en", { numeric: true }).compare;

export function duration(nanos) {
  if (nanos == null) return MISSING;
  const [unit, name] = nanos < 1e6 ? [1e3, "µs"] : nanos < 1e9 ? [1e6, "ms"] : [1e9, "s"];
  return `${+(nanos / unit).toPrecision(3)} ${name}`;
}

export function ago(seconds) {
  if (seconds < 120) return `${Math.ceil(seconds)} s ago`;
  return seconds < 7200 ? `${Math.floor(seconds / 60)} min ago` : `${Math.floor(seconds / 3600)} h ago`;
}

export function bytes(value) {
  if (value == null) return MISSING;
  const power = Math.min(4, Math.floor(Math.log2(Math.max(value, 1)) / 10));
  const scaled = value / 1024 ** power;
  return `${+scaled.toFixed(scaled < 100 ? 1 : 0)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

/** Returns the colour of a node, which it keeps while the page is open. */
export function colour(id) {
  if (!colourIndices.has(id)) colourIndices.set(id, colourIndices.size);
  const index = colourIndices.get(id);
  // The golden angle keeps consecutive hues apart.
  return COLOURS[index] ?? `oklch(${[0.6, 0.76, 0.68][index % 3]} 0.12 ${(index * 137.5) % 360})`;
}

export function element(tag, className, ...children) {
  const made = document.createElement(tag);
  if (className) made.className = className;
  made.append(...children);
  return made;
}

export const titled = (title, made) => Object.assign(made, { title });
export const badge = (tone, text) => element("span", `badge ${tone}`, text);
export const note = (text) => element("p", "empty", text);
/** The NameNode sends each name in its one spelling. A click selects the whole name. */
export const keyName = (key) => element("code", "key", key);

/** Returns an element that has these CSS properties. The content security policy forbids the attribute `style`. */
export function styled(properties, made) {
  Object.assign(made.style, properties);
  return made;
}

export const swatch = (background) => styled({ background }, element("i", "swatch"));

/** Returns a horizontal bar. Each part is a fraction of the bar's length, and optionally a colour. */
export function meter(...parts) {
  return element("span", "meter", ...parts.map(([share, background = ""]) => styled({ width: ratio(Math.min(1, share ?? 0)), background }, element("i"))));
}

/** Shortens a long id. The ids of pods and hosts differ at the end of their first DNS label. */
export const shortId = (id) => (id.length <= 16 ? id : id.replace(/^([a-z][^.]*)\.[^:]*/i, "$1").replace(/^(.{7}).{2,}(.{8})$/, "$1…$2"));

export const nodeLabel = (id, text = shortId(id)) => titled(id, element("span", "node", swatch(colour(id)), text));

/** Lets the keyboard select a node by this element. */
export function selectable(id, made) {
  made.dataset.selects = id;
  return Object.assign(made, { tabIndex: 0, role: "button" });
}

/** Returns a table. A column is a heading, a class, and a function from an item to the contents of its cell. */
export function table(items, columns, decorateRow = () => {}) {
  const rows = items.map((item) => {
    const row = element("tr", "", ...columns.map(([, style, cell]) => element("td", style, ...[cell(item)].flat())));
    // On a narrow screen, the style sheet repeats the heading in the cell.
    columns.forEach(([heading], index) => (row.cells[index].dataset.heading = heading));
    decorateRow(row, item);
    return row;
  });
  return element("table", "", element("tr", "", ...columns.map(([heading, style]) => element("th", style, heading))), ...rows);
}

/** Replaces the contents of an element, unless they are the same or text is selected inside it. `target` is the element or its id.
 * The focus stays on the node that has it. */
export function show(target, ...children) {
  const [panel, selection] = [target instanceof Element ? target : document.getElementById(target), getSelection()];
  const next = panel.cloneNode();
  next.append(...children);
  const hasSelection = !selection.isCollapsed && panel.contains(selection.anchorNode) && panel.contains(selection.focusNode);
  if (hasSelection || panel.isEqualNode(next)) return;
  const focused = panel.contains(document.activeElement) && document.activeElement.dataset.selects;
  panel.replaceChildren(...next.childNodes);
  if (focused) panel.querySelector(`[data-selects="${CSS.escape(focused)}"]`)?.focus({ preventScroll: true });
}
