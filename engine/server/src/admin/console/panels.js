// All but the canvas: each function shows one part of an overview.

import { byId, element, show } from "./dom.js";
import * as format from "./format.js";
import { sum } from "./history.js";
import { byZone } from "./paint.js";

/** Rows of hot keys, clients and snapshots. */
const ROWS_MAX = 8;
const TREND_MS = 60_000;
/** Requests that fail at their deadline come in waves, so the figure of refusals is a mean over this time. */
const REFUSALS_MS = 10_000;

const TONES = { healthy: "good", degraded: "warning", "read-only": "bad", unavailable: "bad" };

const STEPS = {
  admission: "Waiting for a turn, on the node that has received the request",
  retry: "Earlier attempts, and the pauses between them",
  queue: "From the arrival at the leader to the proposal",
  append: "Until the leader's journal has written the entry",
  sync: "The sync of the leader's journal",
  replicate: "The rest until a majority has the entry",
  apply: "From the commit to the result",
  reply: "The ways to the leader and back",
};

export function showPanels(overview, history) {
  showVerdict(overview);
  showFigures(history.samples);
  showTotals(overview.shards);
  showNodes(overview.nodes);
  showWaterfall(overview.waterfall);
  showHotKeys(overview.hot_keys);
  showClients(overview.clients);
  showEvents(overview);
  showWork(overview);
}

function showVerdict({ verdict, findings }) {
  // What follows the second colon or the first semicolon gets a line of its own.
  const [, word, rest, details] = verdict.text.match(/^([^:]*)(:?[^:;]*)[:; ]*(.*)$/s);
  byId("summary").dataset.tone = TONES[verdict.level] ?? "none";
  show(byId("verdict"), element("strong", {}, word), rest, element("span", {}, details));
  const items = findings.map((finding) => element("li", {}, sentence(finding)));
  show(byId("findings"), items.length > 0 ? items : element("li", { class: "none" }, "Nothing stands out."));
}

function showFigures(samples) {
  const { totals, to: now } = samples.at(-1);
  const recent = samples.filter((sample) => sample.to > now - REFUSALS_MS);
  const refused = sum(recent, (sample) => sample.totals.refused) / recent.length;
  const figure = (title, name, text, tone) => element("div", { id: `figure-${name}`, class: tone },
    element("dt", {}, title),
    element("dd", {}, text, trend(samples, name)));
  show(byId("figures"),
    figure("Writes/s", "writes", format.count(totals.writes)),
    figure("Reads/s", "reads", format.count(totals.reads)),
    figure("Refused/s", "refused", format.count(refused), refused > 0 && "bad"),
    figure("Mean write", "writeMs", format.milliseconds(totals.writeMs)));
}

/** Up to a minute of a total as a line, from zero up, with gaps where it is unknown. */
function trend(samples, name) {
  const end = samples.at(-1).to;
  const span = Math.max(TREND_MS / 6, Math.min(end - samples[0].to, TREND_MS));
  const recent = samples.filter((sample) => sample.to >= end - span && sample.totals[name] !== null);
  const highest = Math.max(...recent.map((sample) => sample.totals[name])) || 1;
  const runs = [];
  recent.forEach((sample, index) => {
    if (recent[index - 1]?.to !== sample.from) runs.push([]);
    runs.at(-1).push([100 - (end - sample.to) / span * 100, 23 - sample.totals[name] / highest * 21]);
  });
  const line = (run) => `M${run.join(" ")}`;
  return element("svg", { viewBox: "0 0 100 24", preserveAspectRatio: "none", "aria-hidden": "true" },
    element("path", { class: "area", d: runs.map((run) => `${line(run)}V24H${run[0][0]}Z`).join("") }),
    element("path", { class: "line", d: runs.map(line).join("") }));
}

function showTotals(shards) {
  const data = size(sum(shards, (shard) => shard.keys), sum(shards, (shard) => shard.bytes));
  show(byId("totals"), `${format.plural(shards.length, "shard")} · ${data}`);
}

export function showShard(shard, nodes, isBusiest) {
  const isDown = (id) => !nodes.some((node) => node.node_id === id && node.runs);
  const replica = (id) => {
    const role = isDown(id) ? "down" : id === shard.leader ? "leader" : shard.behind.includes(id) ? "behind" : "follower";
    return element("span", { class: `replica ${role}`, title: `node ${id}: ${role}` },
      id, element("span", { class: "unseen" }, ` ${role} `));
  };
  const bound = (key, instead) => key ? element("code", { title: key }, format.shortened(key, 48)) : note(instead);
  show(byId("shard"),
    element("h3", {}, element("span", {}, `Shard ${shard.shard}`), isBusiest && shard.reads + shard.writes > 0 && note("busiest")),
    facts([
      ["From", bound(shard.start, "the start")],
      ["Before", bound(shard.end, "the end")],
      ["Leader", shard.leader === null ? toned("bad", "none") : `node ${shard.leader}`],
      ["Replicas", shard.replicas.map(replica)],
      ["Lag", toned(shard.lag_entries > 0 && "warning", format.plural(shard.lag_entries, "entry", "entries"))],
      ["Writes/s", format.count(shard.writes)],
      ["Reads/s", format.count(shard.reads)],
      ["Data", shard.replicas.every(isDown) ? "–" : size(shard.keys, shard.bytes)],
    ]),
    (shard.problems ?? []).map((problem) => element("p", { class: "warning" }, problem)));
}

function showNodes(nodes) {
  const measured = (name) => (node) => format.count(node.answers ? node[name] : null);
  const ifAny = (name, column) => nodes.some((node) => node[name]) ? [column] : [];
  show(byId("nodes"), table(byZone(nodes), "No node is known yet.", [
    ["Node", "name", (node) => [element("i", { class: `dot ${nodeTone(node)}` }), `node ${node.node_id}`]],
    ...ifAny("zone", ["Zone", "zone", (node) => node.zone ?? "–"]),
    ["State", "state", nodeState],
    ["Leaders", "number", (node) => format.count(node.leaders)],
    ["Replicas", "number", (node) => format.count(node.replicas)],
    ["Writes/s", "number", measured("writes")],
    ["Reads/s", "number", measured("reads")],
    ["Lag", "number", measured("lag_entries")],
    ["Sync", "number", (node) => format.milliseconds(node.sync_ms)],
    ["Disk", "disk", (node) => node.disk ? disk(node.disk) : "–"],
    ["Version", "version", (node) => node.version ?? "–"],
  ]));
}

function nodeTone(node) {
  if (node.is_unneeded) return "note";
  if (!node.runs || node.state === "lost") return "bad";
  return node.problems.length > 0 || node.state !== "member" ? "warning" : "good";
}

function nodeState(node) {
  const absence = node.runs ? ["no figures", ...node.problems].join(": ") : node.is_unneeded ? "away, not needed" : "down";
  const problems = node.answers ? node.problems : [absence];
  const words = node.state === "member" && problems.length > 0 ? problems : [node.state, ...problems];
  return toned(nodeTone(node) !== "good" && nodeTone(node), words.join(", "));
}

function disk({ free_bytes: free, size_bytes: size, full_in_seconds: fullIn }) {
  const tone = free < size * 0.1 || (fullIn !== null && fullIn < 86400) ? "warning" : "";
  return [
    element("span", { title: `of ${format.bytes(size)}` }, bar(0, 1 - free / size, tone), `${format.bytes(free)} free`),
    fullIn !== null && element("small", { class: tone }, `full in ${format.duration(fullIn)}`),
  ];
}

function showWaterfall(steps) {
  const total = sum(steps, (step) => step.ms) || 1;
  const longest = Math.max(...steps.map((step) => step.ms));
  const rows = steps.map(({ step, ms }, index) => {
    const before = sum(steps.slice(0, index), (earlier) => earlier.ms);
    return element("li", { title: STEPS[step], class: ms === longest && "longest" },
      element("span", {}, step), bar(before / total, ms / total), element("span", {}, format.milliseconds(ms)));
  });
  show(byId("waterfall"), rows.length > 0 ? element("ol", {}, rows) : empty("No writes in the last second."));
}

function showHotKeys(keys) {
  show(byId("keys"), table(keys.slice(0, ROWS_MAX), "No key stands out.", [
    ["Key", "text", ({ key }) => element("code", { title: key }, key)],
    ["Shard", "number", ({ shard }) => shardButton(shard, shard)],
    ["Per s", "number", ({ rate }) => format.count(rate)],
    ["Share", "number", ({ share }) => format.percent(share)],
  ]));
}

function showClients(clients) {
  const describe = ({ name, address, user, connections }) => {
    const origin = (user === "default" ? "" : `${user}@`) + address + (connections > 1 ? ` ×${connections}` : "");
    return element("span", { title: `${name} ${origin}`.trim() }, name && [element("code", {}, name), " "], note(origin));
  };
  show(byId("clients"), table(clients.slice(0, ROWS_MAX), "No Redis client is busy.", [
    ["Client", "text", describe],
    ["Node", "number", (client) => client.node_id],
    ["Per s", "number", ({ rate }) => format.count(rate)],
  ]));
}

function showEvents({ events, at_ms: now }) {
  const rows = [...events].reverse().map(({ at_ms: at, kind, text, node_id: node }) => element("li", {},
    element("time", { title: `${new Date(at).toString()}, seen by node ${node}` },
      now - at < 86_400_000 ? format.clock(at) : format.duration((now - at) / 1000)),
    element("span", { class: "kind", "data-kind": kind }, kind),
    element("span", {}, sentence(text))));
  show(byId("events"), rows.length > 0 ? element("ol", {}, rows) : empty("No events since the nodes started."));
}

function showWork({ replicas_to_move: moves, snapshots, backup_at_ms: backup, at_ms: now }) {
  const transfer = ({ shard, node_id: from, to, sent_bytes: sent, bytes }) => element("li", {},
    element("span", {}, shardButton(shard, `shard ${shard}`), ` node ${from} → ${to}`),
    bar(0, sent / bytes),
    note(`${format.bytes(sent)} of ${format.bytes(bytes)}`));
  show(byId("work"),
    facts([
      ["Replicas to move", moves > 0 ? format.count(moves) : note("none")],
      ["Snapshots under way", snapshots.length > 0 ? format.count(snapshots.length) : note("none")],
      ["Last backup", backup === null ? note("none known") : `${format.duration((now - backup) / 1000)} ago`],
    ]),
    element("ul", {}, snapshots.slice(0, ROWS_MAX).map(transfer)));
}

/** `columns` are `[title, class, cell of a row]`. */
function table(rows, instead, columns) {
  if (rows.length === 0) return empty(instead);
  const cells = (row) => columns.map(([title, kind, cell]) => element("td", { class: kind, "data-title": title }, cell(row)));
  return element("table", {},
    element("thead", {}, element("tr", {}, columns.map(([title, kind]) => element("th", { class: kind, scope: "col" }, title)))),
    element("tbody", {}, rows.map((row) => element("tr", {}, cells(row)))));
}

/** The node's sentences have commands and keys between backticks. */
function sentence(text) {
  return text.split(/`([^`]+)`/).map((part, index) => index % 2 === 1 ? element("code", {}, part) : part);
}

/** Only leaders report bytes. */
function size(keys, bytes) {
  return format.plural(keys, "key") + (bytes > 0 ? ` · ${format.bytes(bytes)}` : "");
}

function facts(pairs) {
  return element("dl", { class: "facts" },
    pairs.map(([name, value]) => element("div", {}, element("dt", {}, name), element("dd", {}, value))));
}

/** `start` and `length` are shares of the whole width. */
function bar(start, length, tone = "") {
  const width = (share) => `${(Math.min(share || 0, 1) * 100).toFixed(1)}%`;
  return element("span", { class: `bar ${tone}` }, element("i", { style: `left: ${width(start)}; width: ${width(length)}` }));
}

function shardButton(shard, text) {
  return element("button", { type: "button", class: "link", "data-shard": shard, "aria-label": `Select shard ${shard}` }, text);
}

const note = (text) => element("span", { class: "note" }, text);
const toned = (tone, text) => element("span", { class: tone }, text);
const empty = (text) => element("p", { class: "empty" }, text);
