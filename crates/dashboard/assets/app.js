// Polls the NameNode and fills the panels.

import { showAnalysis } from "./analysis.js";
import { focusCharts, hitRatio, showCharts } from "./charts.js";
import {
  ago, badge, byName, bytes, colour, count, cpu, duration, element, exact, keyName, keysOf, meter, nodeLabel, note, percent, plural, selectable,
  show, table, timeOfDay, titled,
} from "./format.js";
import { showRing } from "./ring.js";

const POLL_MS = 1000;
const TIMEOUT_MS = 5000;
const HISTORY_MS = 15 * 60 * 1000;
/** A node is shown as silent after this time without a heartbeat. */
const SILENCE_MS = 1000;
/** The largest number of nodes that the header names. */
const FAILURES_MAX = 3;
/** The largest number of reasons for not being settled that the header names. */
const REASONS_MAX = 2;
/** The colours of events and of the states of nodes; all others are "info". */
const TONES = { join: "good", recovery: "good", active: "good", failover: "warn", restart: "warn", loss: "bad", outage: "bad", silent: "bad", dead: "bad", unhealthy: "bad", demoted: "warn" };

let overview = null;
/** When the NameNode has made `overview`, by the clock of the browser. */
let overviewMs;
let samples = [];
let events = [];
/** The ids of the node under the pointer, and of the one that was selected. */
let hovered, pinned;

const label = (word) => badge(TONES[word] ?? "info", word);
const isSilent = (node) => !node.connected || node.heartbeat_age_ms > SILENCE_MS;

function stateOf(node) {
  if (isSilent(node)) return "silent";
  if (node.is_demoted) return "demoted";
  if (node.problem) return "unhealthy";
  return node.is_loading ? "loading" : node.state;
}

/** Returns the latest death of each node that has not come back. */
function deadNodes({ status: { losses }, nodes }) {
  return losses.filter((loss) => loss === losses.find((it) => it.node === loss.node) && !nodes.some((it) => it.id === loss.node));
}

const isLoss = (death) => death.slots > 0 || death.stale_slots > 0;

function describeDeath({ seconds_ago, slots, stale_slots, keys, had_async_replicas, is_awaited }) {
  const died = `${is_awaited ? "gave up its cache" : "died"} ${ago(seconds_ago)}`;
  const older = stale_slots ? `; ${plural(stale_slots, "slot")} went back to an older copy` : "";
  if (slots) return `${died}; lost: ${keys == null ? "all keys" : `about ${plural(keys, "key")}`} in ${plural(slots, "slot")}${older}`;
  if (older) return died + older;
  return `${died}; no slot was lost${had_async_replicas ? ", but its latest async writes may be lost" : ""}`;
}

/** Names the nodes that are silent or dead. A loss of keys is named even if its node has come back. */
function showFailures() {
  const silent = overview.nodes.filter(isSilent).map((it) => element("p", "bad", `${it.id} is silent`));
  const dead = deadNodes(overview);
  const deaths = overview.status.losses.filter((it) => isLoss(it) || dead.includes(it));
  const all = [...silent, ...deaths.map((it) => element("p", isLoss(it) ? "bad" : "warn", `${it.node} ${describeDeath(it)}`))];
  show("failures", ...all.slice(0, FAILURES_MAX), ...(all.length > FAILURES_MAX ? [note(`and ${all.length - FAILURES_MAX} more`)] : []));
}

function health({ status, nodes, migrations }) {
  if (!nodes.length) return badge("warn", "No nodes");
  if (status.replication.unavailable_slots) return badge("bad", "Slots unavailable");
  if (nodes.some(isSilent)) return badge("warn", "Node silent");
  if (nodes.some((node) => node.problem || node.is_demoted)) return badge("warn", "Node unhealthy");
  if (status.replication.under_replicated_slots) return badge("warn", "Under-replicated");
  if (migrations.length) return badge("info", "Migrating");
  return status.settled ? badge("good", "Settled") : badge("warn", "Not settled");
}

function showHeader({ status: { replication, reasons, cluster_id, warnings = [], namenodes = [] } }) {
  const summary = [replication.replicas ? plural(replication.replicas, `${replication.mode} replica`) : "no replicas"];
  if (namenodes.length) summary.push(`leader ${namenodes[0]}`, plural(namenodes.length - 1, "stand-by"));
  show("health", health(overview));
  showFailures();
  const more = reasons.length > REASONS_MAX ? [`${reasons.length - REASONS_MAX} more in "annulet status"`] : [];
  show("reasons", titled(reasons.join("\n"), element("span", "", [...reasons.slice(0, REASONS_MAX), ...more].join(" · "))));
  show("summary", [...summary, `cluster ${cluster_id.slice(0, 8)}`].join(" · "));
  show("warnings", ...warnings.map((text) => element("p", "warn", text)));
}

function memory({ memory_bytes: used, memory_bytes_max: limit }) {
  if (!limit) return bytes(used);
  return [bytes(used), element("small", "", ` of ${bytes(limit)}`), meter([used / limit])];
}

function compression({ compression: stats }) {
  if (!stats) return bytes(null);
  return [`${bytes(stats.saved_bytes)} saved`, element("small", "", ` for ${duration(stats.cpu_ms * 1e6)} of CPU`)];
}

/** Shows everything that depends on the node in focus. */
function showNodes() {
  const focus = [hovered, pinned].find((id) => overview.nodes.some((node) => node.id === id));
  const sample = (node) => samples.at(-1)?.nodes[node.id];
  const columns = [
    ["Node", "", (it) => Object.assign(selectable(it.id, nodeLabel(it.id, it.id)), { ariaPressed: it.id === pinned })],
    ["State", "", (it) => label(stateOf(it))],
    ["Slots", "number optional", (it) => exact(it.slots)],
    ["As replica", "number optional", (it) => exact(it.replica_slots)],
    ["Keys", "number", (it) => count(keysOf(it))],
    ["Memory", "number memory", memory],
    ...(overview.nodes.some((it) => it.compression?.values) ? [["Compression", "number memory", compression]] : []),
    ["Clients", "number optional", (it) => exact(it.connections)],
    ["Requests/s", "number", (it) => count(sample(it)?.requests)],
    ["Latency p99", "number", (it) => duration(sample(it)?.p99_nanos)],
    ["CPU", "number", (it) => cpu(sample(it)?.cpu_ms)],
    ["Hit ratio", "number", (it) => percent(hitRatio([sample(it)]))],
    ["Evictions/s", "number", (it) => count(sample(it)?.evictions)],
    ["Lag", "number optional", (it) => bytes(sample(it)?.lag)],
  ];
  const rows = table(overview.nodes, columns, (row, { id }) => {
    row.dataset.node = id;
    row.classList.toggle("focused", id === focus);
  });
  rows.firstChild.after(...deadNodes(overview).map((loss) => {
    const text = Object.assign(element("td", "empty", describeDeath(loss)), { colSpan: columns.length - 2 });
    return element("tr", "dead", element("td", "", nodeLabel(loss.node, loss.node)), element("td", "", label("dead")), text);
  }));
  show("nodes", rows);
  showRing(overview, focus);
  focusCharts(focus);
}

/** Describes the sharded databases, which are "all", "none" or numbers with commas. */
function describeSharded(databases) {
  if (databases === "all") return "all databases are sharded";
  if (databases === "none") return "no database is sharded";
  const numbers = databases.split(",");
  return numbers.length === 1 ? `database ${databases} is sharded` : `databases ${new Intl.ListFormat("en").format(numbers)} are sharded`;
}

function showDatabases({ status, nodes }) {
  const used = status.databases.filter((it) => it.keys || it.is_uncounted);
  const unusedOf = (id) => status.databases.filter((it) => it.node === id && !used.includes(it)).map((it) => it.db).join(", ");
  const unused = nodes.map(({ id }) => [id, unusedOf(id)]).filter(([, list]) => list);
  const usedColumns = [
    ["Node", "", (it) => nodeLabel(it.node)],
    ["Unsharded", "number", (it) => it.db],
    ["Keys", "number", (it) => count(it.is_uncounted ? null : it.keys)],
    ["Memory", "number", (it) => bytes(it.is_uncounted ? null : it.bytes)],
  ];
  const unusedColumns = [["Node", "", ([id]) => nodeLabel(id)], ["Unsharded, empty", "number fill", ([, list]) => list]];
  show("sharded", describeSharded(status.sharded_databases));
  show("notes", ...(status.notes ?? []).map((text) => element("p", "", text)));
  show("databases", used.length ? table(used, usedColumns) : "", unused.length ? table(unused, unusedColumns) : "");
}

function showTraffic({ status: { traffic } }) {
  const share = (rate) => percent((100 * rate) / traffic.reads_per_second);
  const summary = [];
  if (traffic.reads_per_second) summary.push(`${share(traffic.coalesced_reads_per_second)} of all reads coalesced`, `${share(traffic.near_cache_hits_per_second)} from near caches`);
  if (traffic.cross_zone_bytes_per_second) summary.push(`${bytes(traffic.cross_zone_bytes_per_second)}/s between zones`);
  show("traffic", summary.join(" · "));
  show("hot-keys", !traffic.hot_keys.length ? note("No key is hot.") : table(traffic.hot_keys, [
    ["Key", "fill", (it) => keyName(it.key)],
    ["DB", "", (it) => String(it.db)],
    ["Owner", "owner", (it) => nodeLabel(it.node)],
    ["Requests/s", "number", (it) => count(it.commands_per_second)],
  ]));
}

function showLargestKeys({ largest_keys, scan_age_ms }) {
  const isComplete = scan_age_ms != null;
  const reason = overview.nodes.some(isSilent) ? "a node is silent" : "still scanning";
  show("scan", isComplete ? `from a scan that began ${ago(scan_age_ms / 1000)}` : `${reason}, so larger keys may exist`);
  show("largest-keys", !largest_keys.length ? note(isComplete ? "The scan has found no keys." : "") : table(largest_keys, [
    ["Key", "fill", ([, it]) => keyName(it.key)],
    ["Type", "", ([, it]) => it.value_type],
    ["DB", "", ([, it]) => it.db],
    ["Owner", "owner", ([id]) => nodeLabel(id)],
    ["Memory", "number", ([, it]) => bytes(it.bytes)],
  ]));
}

function showActivity({ hot_slots, slow_commands }) {
  const time = (ms) => {
    const date = new Date(ms);
    const isRecent = Date.now() - ms < 12 * 60 * 60 * 1000;
    return titled(date.toString(), element("time", "", isRecent ? timeOfDay(ms) : date.toLocaleDateString("en", { month: "short", day: "numeric" })));
  };
  const lines = events.map((it) => element("p", "", label(it.kind), element("span", "", it.text), time(it.at_ms)));
  show("events", ...(lines.length ? lines : [note("Joins, failovers and losses will appear here.")]));
  show("hot-slots", !hot_slots.length ? note("No slot is busy.") : table(hot_slots, [
    ["Slot", "", ([, it]) => it.slot],
    ["Typical key", "fill", ([, it]) => keyName(it.key)],
    ["Owner", "owner", ([id]) => nodeLabel(id)],
    ["Requests/s", "number", ([, it]) => count(it.commands_per_second)],
  ]));
  show("slow-commands", !slow_commands.length ? note("No command has been slow.") : table(slow_commands, [
    ["Command", "fill", ([, it]) => [element("code", "", `${it.name.toUpperCase().replace("|", " ")} `), keyName(it.key)]],
    ["Client waited", "number", ([, it]) => duration(it.micros * 1000)],
    ["Cause", "cause", ([, it]) => it.cause],
    ["Received by", "receiver", ([id]) => nodeLabel(id)],
    ["Time", "number", ([, it]) => time(it.at_seconds * 1000)],
  ]));
}

async function load(path) {
  // Not relative to the page's URL: fetch refuses one with a password in it.
  const response = await fetch(new URL(path, location.origin + location.pathname), { signal: AbortSignal.timeout(TIMEOUT_MS) });
  if (!response.ok) throw new Error(`HTTP status ${response.status}`, { cause: response.status });
  return response.json();
}

/** Updates the page. Returns why it is out of date, if it is. */
async function refresh() {
  const [cluster, added] = await Promise.all([load("api/cluster"), load(`api/history/${samples.at(-1)?.at_ms ?? 0}`)]);
  if (cluster.overview) {
    ({ overview, events } = cluster);
    overviewMs = Date.now() - cluster.overview_age_ms;
    overview.nodes.sort((a, b) => byName(a.id, b.id)).forEach((node) => colour(node.id));
    if (added.length) {
      samples = [...samples, ...added].filter((it) => it.at_ms > added.at(-1).at_ms - HISTORY_MS);
      showCharts(samples, events);
    }
    showHeader(overview);
    showNodes();
    showDatabases(overview);
    showTraffic(overview);
    showActivity(cluster);
    showLargestKeys(cluster);
    showAnalysis(cluster.analysis);
  }
  return cluster.error && `The leading NameNode does not answer (${cluster.error}).`;
}

async function poll() {
  // Each request keeps the DataNodes scanning for their largest keys, so a hidden tab sends none.
  if (document.hidden) return document.addEventListener("visibilitychange", poll, { once: true });
  let status;
  const problem = await refresh().catch((error) => {
    status = error.cause;
    if (status === 429) return "Too many wrong passwords have come from your address.";
    return `This NameNode does not answer (${error.message}).`;
  });
  document.querySelector("main").classList.toggle("stale", Boolean(problem));
  if (problem) {
    show("health", badge("bad", "Out of date"));
    // Polling stops, because each further request would use up an attempt at the password.
    if (status === 401) return show("warnings", element("p", "bad", "The password was refused. Reload the page to log in again."));
    const age = overview ? ` The page shows the state of ${timeOfDay(overviewMs)}, ${ago((Date.now() - overviewMs) / 1000)}.` : "";
    show("warnings", element("p", "bad", problem + age));
  }
  setTimeout(poll, POLL_MS);
}

/** Shows the tab that the URL's fragment names, or else the first tab. */
function showTab() {
  const links = [...document.querySelectorAll("nav a")];
  const current = links.find((it) => it.hash === location.hash) ?? links[0];
  for (const link of links) link.ariaCurrent = link === current ? "page" : null;
  for (const tab of document.querySelectorAll("[data-tab]")) tab.hidden = tab.dataset.tab !== current.hash;
  if (!samples.length) return;
  showCharts(samples, events);
  showNodes();
}

const nodeAt = (event) => event.target.closest?.("[data-node]")?.dataset.node;
addEventListener("pointermove", (event) => {
  if (hovered === nodeAt(event)) return;
  hovered = nodeAt(event);
  showNodes();
});
/** Selects a node. Selecting it again, or no node, ends the selection. */
function select(id) {
  pinned = pinned === id ? undefined : id;
  if (overview) showNodes();
}
// A node stays selected when the tab changes.
addEventListener("pointerdown", (event) => event.target.closest?.("nav") || select(nodeAt(event)));
addEventListener("keydown", (event) => {
  if (event.key === "Escape") select(undefined);
  if (!event.target.dataset?.selects || !["Enter", " "].includes(event.key)) return;
  event.preventDefault();
  select(event.target.dataset.selects);
});
addEventListener("hashchange", showTab);
showTab();
poll();
