// The ring of slots, and the migrations that change it.

import { ago, bytes, colour, count, exact, keysOf, nodeLabel, note, plural, shortId, show, sum, table } from "./format.js";

const SLOTS = 16384;
const OWNER_BAND = { radius: 108, width: 32 };
const TARGET_BAND = { radius: 133, width: 9 };
/** The space at each end of a long arc, in slots. */
const GAP_SLOTS = 14;
const MIGRATION_ROWS_MAX = 4;

/** Parses "0-99,105" into pairs of the first slot and the one behind the last. */
const ranges = (slots) => slots.split(",").map((range) => range.split("-")).map(([first, last = first]) => [+first, +last + 1]);

function shape(tag, attributes, ...children) {
  const made = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, value);
  made.append(...children);
  return made;
}

function arcs(id, slots, { radius, width }, focus) {
  const point = (slot) => [Math.sin, (angle) => -Math.cos(angle)].map((axis) => (radius * axis((slot / SLOTS) * 2 * Math.PI)).toFixed(2));
  const parts = ranges(slots).map(([start, end]) => {
    const gap = end - start > 8 * GAP_SLOTS ? GAP_SLOTS : 0;
    // In two halves, so that neither exceeds a semicircle.
    return `M${point(start + gap)}` + [(start + end) / 2, end - gap].map((slot) => `A${radius},${radius} 0 0 1 ${point(slot)}`).join("");
  });
  const attributes = { d: parts.join(""), stroke: colour(id), "stroke-width": width, "data-node": id, class: focus && focus !== id ? "dimmed" : "" };
  return shape("path", attributes);
}

/** Draws the ring. `focus` is the id of the node that stands out, if any. */
export function showRing({ owners, migrations, nodes, status }, focus) {
  const focused = nodes.find((node) => node.id === focus);
  const caption = focused ? shortId(focus) : plural(nodes.length, "node");
  const age = !status.keys ? "not counted yet" : status.keys.age_ms ? `counted ${ago(status.keys.age_ms / 1000)}` : "";
  show(
    "ring",
    ...(status.slots_assigned < SLOTS ? [shape("circle", { r: OWNER_BAND.radius, "stroke-width": OWNER_BAND.width })] : []),
    ...Object.entries(owners).map(([id, slots]) => arcs(id, slots, OWNER_BAND, focus)),
    ...migrations.map(({ target, slots }) => arcs(target, slots, TARGET_BAND, focus)),
    shape("text", { class: "large", y: 2 }, count(focused ? keysOf(focused) : status.keys?.count)),
    shape("text", { y: 22 }, `keys on ${focused ? "" : caption}`),
    shape("text", { y: 38 }, focused ? caption : age),
  );
  show("migrations", ...(migrations.length ? migrationList(migrations, status.moves) : []));
}

function migrationList(migrations, moves) {
  const rows = migrations.map((it) => ({ ...it, left: sum(ranges(it.slots), ([start, end]) => end - start) })).sort((a, b) => b.left - a.left);
  const columns = [
    ["From", "", (it) => nodeLabel(it.source)],
    ["To (outer band)", "", (it) => nodeLabel(it.target)],
    ["Left", "number", (it) => exact(it.left)],
  ];
  return [
    note(`${exact(moves.done)} of ${exact(moves.total)} slots migrated · ${bytes(moves.bytes_per_second)}/s`),
    table(rows.slice(0, MIGRATION_ROWS_MAX), columns),
    rows.length > MIGRATION_ROWS_MAX ? note(`and ${rows.length - MIGRATION_ROWS_MAX} more`) : "",
  ];
}
