// The canvas of the key range. From top to bottom: first keys, a row of replicas for each node, and the load with the
// newest on top. Shards are equally wide.
//
// If there are too many, a column stands for several. It shows their highest load and their worst state, so that one
// hot or leaderless shard among thousands is seen. Leaders take turns over the nodes, which narrow columns would turn
// into a pattern without meaning: then each node's row has one colour, and its numbers.
//
// Strong red is kept for the cause of trouble, the replicas on nodes that are down.

import * as format from "./format.js";
import { KEPT_MS } from "./history.js";

/** The width of the names of nodes. Those of zones stand before them. */
const NAMES_WIDTH = 54;
const ZONE_LENGTH_MAX = 14;
const KEYS_HEIGHT = 24;
const LOAD_HEIGHT = 180;
const COLUMN_WIDTH_MIN = 4;
/** With less room for each shard, single replicas are not painted. */
const REPLICA_WIDTH_MIN = 8;
/** The time that the height stands for grows with the history, from this on. */
const SPAN_MS_MIN = 30_000;
const SHADES = 64;

export class Painter {
  /** Columns of samples, valid for `#cachedFor`. */
  #cache = new WeakMap();
  #cachedFor = [];

  constructor(canvas, history) {
    this.canvas = canvas;
    this.context = canvas.getContext("2d");
    this.history = history;
    this.readColours();
  }

  /** Takes the colours of the present theme from the style sheet. */
  readColours() {
    // The variables are pairs; only a property that uses one has a single colour.
    const resolve = (name) => {
      this.canvas.style.color = `var(--${name})`;
      return getComputedStyle(this.canvas).color;
    };
    const names = ["text", "muted", "line", "card", "sunken", "leader", "follower", "behind", "bad", "leaderless"];
    this.colours = Object.fromEntries(names.map((name) => [name, resolve(name)]));
    const stops = [0, 1, 2, 3, 4, 5].map((stop) => resolve(`heat-${stop}`));
    this.shades = Array.from({ length: SHADES }, (_, shade) => {
      const position = shade / (SHADES - 1) * (stops.length - 1);
      const stop = Math.min(Math.floor(position), stops.length - 2);
      return pixel(mix(stops[stop], stops[stop + 1], position - stop));
    });
    const style = getComputedStyle(this.canvas);
    this.fonts = { text: `11px ${style.fontFamily}`, keys: `11px ${style.getPropertyValue("--monospace")}` };
  }

  /** Paints `view.count` shards from `view.first` on. Returns the value of the strongest colour. */
  paint(overview, view) {
    Object.assign(this, { overview, view });
    this.nodes = byZone(overview.nodes);
    this.#layOut();
    this.#paintKeys();
    this.#paintZones();
    this.nodes.forEach((node, row) => this.#paintNode(node, KEYS_HEIGHT + row * this.rowHeight));
    const scale = this.#paintLoad();
    this.#paintSelection();
    return scale;
  }

  /** The busiest shard of the column at a point, and the sample there if there is one. */
  at(x, y) {
    const share = (x - this.gutter) / (this.width - this.gutter);
    const [first, end] = this.#shardsOf(Math.max(0, Math.min(Math.floor(share * this.columns), this.columns - 1)));
    const { samples } = this.history;
    const time = samples.at(-1).to - (y - this.loadTop) / LOAD_HEIGHT * this.spanMs;
    const sample = samples.find(({ from, to }) => from <= time && time <= to) ?? samples.at(-1);
    const values = this.history.values(sample, this.view.measure);
    let index = first;
    for (let other = first; other < end; other += 1) {
      if (values[other] > values[index]) index = other;
    }
    return { index, sample, value: values[index] };
  }

  #layOut() {
    const { canvas, view, history } = this;
    const nodes = this.overview.nodes.length;
    this.rowHeight = nodes <= 7 ? 19 : 13;
    this.loadTop = KEYS_HEIGHT + nodes * this.rowHeight + 8;
    this.height = this.loadTop + LOAD_HEIGHT + 2;
    canvas.style.height = `${this.height}px`;
    this.width = canvas.clientWidth;
    canvas.width = Math.round(this.width * devicePixelRatio);
    canvas.height = Math.round(this.height * devicePixelRatio);
    this.context.scale(devicePixelRatio, devicePixelRatio);
    this.context.textBaseline = "middle";
    this.context.font = this.fonts.text;
    const zones = this.nodes.filter(({ zone }) => zone).map(({ zone }) => format.shortened(zone, ZONE_LENGTH_MAX));
    this.zonesWidth = Math.ceil(Math.max(0, ...zones.map((zone) => this.context.measureText(zone).width + 14)));
    this.gutter = this.zonesWidth + NAMES_WIDTH;
    // Columns with different numbers of shards would make stripes.
    const shardsPerColumn = Math.ceil(view.count * COLUMN_WIDTH_MIN / Math.max(this.width - this.gutter, 1));
    this.columns = Math.ceil(view.count / shardsPerColumn);
    this.columnWidth = (this.width - this.gutter - 1) / this.columns;
    this.gap = this.columnWidth >= 10 ? 1 : 0;
    const known = history.samples.at(-1).to - history.samples[0].from;
    this.spanMs = Math.max(SPAN_MS_MIN, Math.min(known, KEPT_MS));
    const cachedFor = [history.starts, view.first, view.count, view.measure, this.columns];
    if (cachedFor.some((part, at) => part !== this.#cachedFor[at])) this.#cache = new WeakMap();
    this.#cachedFor = cachedFor;
  }

  /** The index of a column's first shard, and that after its last. */
  #shardsOf(column) {
    const { first, count } = this.view;
    return [first + Math.ceil(column * count / this.columns), first + Math.ceil((column + 1) * count / this.columns)];
  }

  #left(column) {
    return snap(this.gutter + column * this.columnWidth);
  }

  #fill(column, top, bottom, colour) {
    const left = this.#left(column);
    this.context.fillStyle = colour;
    this.context.fillRect(left, snap(top), this.#left(column + 1) - left - this.gap, snap(bottom) - snap(top));
  }

  #write(text, x, y, { colour = this.colours.muted, align = "left", font = this.fonts.text } = {}) {
    Object.assign(this.context, { fillStyle: colour, textAlign: align, font });
    this.context.fillText(text, x, y);
  }

  #paintKeys() {
    let free = 0;
    for (let column = 0; column < this.columns; column += 1) {
      const left = this.#left(column);
      if (left < free) continue;
      const text = format.shortened(this.overview.shards[this.#shardsOf(column)[0]].start, 17) || "start";
      this.context.font = this.fonts.keys;
      const right = left + 5 + this.context.measureText(text).width;
      if (right > this.width) continue;
      this.#write(text, left + 5, 11, { font: this.fonts.keys });
      this.context.fillStyle = this.colours.line;
      this.context.fillRect(left, 4, 1, KEYS_HEIGHT - 6);
      free = right + (this.gap ? 10 : 40);
    }
  }

  /** The name of each zone, and a bracket around the rows of its nodes. */
  #paintZones() {
    for (const [zone, nodes] of Map.groupBy(this.nodes, (node) => node.zone)) {
      if (!zone) continue;
      const top = KEYS_HEIGHT + this.nodes.indexOf(nodes[0]) * this.rowHeight;
      const height = nodes.length * this.rowHeight - 1;
      const colour = nodes.some((node) => node.runs) ? this.colours.muted : this.colours.bad;
      this.#write(format.shortened(zone, ZONE_LENGTH_MAX), 0, top + height / 2 + 0.5, { colour });
      this.context.fillRect(this.zonesWidth - 7, top + 2, 1, height - 4);
    }
  }

  #paintNode(node, top) {
    const { colours } = this;
    const colour = node.runs || node.is_unneeded ? colours.muted : colours.bad;
    this.#write(`node ${node.node_id}`, this.zonesWidth, top + this.rowHeight / 2, { colour });
    if (this.view.count * REPLICA_WIDTH_MIN > this.width - this.gutter) this.#paintAllReplicas(node, top);
    else this.#paintEachReplica(node, top);
  }

  #paintEachReplica({ node_id: id, runs }, top) {
    const { colours } = this;
    for (let column = 0; column < this.columns; column += 1) {
      const shard = this.overview.shards[this.view.first + column];
      const role = !shard.replicas.includes(id) ? "sunken" : !runs ? "bad"
        : shard.leader === id ? "leader" : shard.behind.includes(id) ? "behind" : "follower";
      this.#fill(column, top, top + this.rowHeight - 1, colours[role]);
      // The cross is for those who do not tell red from grey.
      const text = { leader: this.columnWidth >= 30 && `${shard.shard}`, bad: this.columnWidth >= 14 && "×" }[role];
      const centre = this.#left(column) + this.columnWidth / 2;
      if (text) this.#write(text, centre, top + this.rowHeight / 2, { colour: colours.card, align: "center" });
    }
  }

  #paintAllReplicas({ node_id: id, runs }, top) {
    const { colours, view } = this;
    const held = this.overview.shards.slice(view.first, view.first + view.count).filter((shard) => shard.replicas.includes(id));
    const bottom = top + this.rowHeight - 1;
    for (let column = 0; column < this.columns; column += 1) {
      const isBehind = this.overview.shards.slice(...this.#shardsOf(column)).some((shard) => shard.behind.includes(id));
      this.#fill(column, top, bottom, colours[held.length === 0 ? "sunken" : !runs ? "bad" : isBehind ? "behind" : "follower"]);
    }
    const state = runs ? `leads ${format.count(held.filter((shard) => shard.leader === id).length)}` : "down";
    const colour = runs || held.length === 0 ? colours.text : colours.card;
    this.#write(`${format.plural(held.length, "replica")} · ${state}`, this.gutter + 10, top + this.rowHeight / 2, { colour });
  }

  #columnsOf(sample) {
    if (!this.#cache.has(sample)) {
      const { first, count, measure } = this.view;
      const highest = (values) => {
        const columns = new Float32Array(this.columns);
        for (let at = 0; at < count; at += 1) {
          const column = Math.floor(at * this.columns / count);
          columns[column] = Math.max(columns[column], values[first + at]);
        }
        return columns;
      };
      const values = highest(this.history.values(sample, measure));
      const leaderless = sample.leaderless.includes(1) ? highest(this.history.values(sample, "leaderless")) : null;
      const mean = values.reduce((total, value) => total + value) / this.columns;
      // Even load gets a colour from the middle: only shards that stand out get the strongest.
      this.#cache.set(sample, { values, leaderless, scale: Math.max(...values, 3 * mean) });
    }
    return this.#cache.get(sample);
  }

  #paintLoad() {
    const { colours, loadTop, spanMs } = this;
    const now = this.history.samples.at(-1).to;
    const yOf = (time) => Math.ceil(Math.min((now - time) / spanMs, 1) * LOAD_HEIGHT);
    const samples = this.history.samples.filter((sample) => sample.to > now - spanMs);
    const scale = roundUp(Math.max(10, ...samples.map((sample) => this.#columnsOf(sample).scale)));
    // A pixel for each column, stretched afterwards: a rectangle for each of 100,000 cells would be slow.
    const image = new ImageData(this.columns, LOAD_HEIGHT);
    const pixels = new Uint32Array(image.data.buffer).fill(pixel(colours.sunken));
    const line = new Uint32Array(this.columns);
    const stopped = pixel(colours.leaderless);
    for (const sample of samples) {
      const { values, leaderless } = this.#columnsOf(sample);
      for (let column = 0; column < line.length; column += 1) {
        // The root keeps light load visible beside a hot shard.
        line[column] = leaderless?.[column] ? stopped : this.shades[Math.ceil(Math.sqrt(values[column] / scale) * (SHADES - 1))];
      }
      for (let y = yOf(sample.to); y < yOf(sample.from); y += 1) pixels.set(line, y * this.columns);
    }
    this.#stretch(image);
    this.#write("now", this.zonesWidth, loadTop + 6);
    this.#write(`−${format.count(spanMs / 2000)} s`, this.zonesWidth, loadTop + LOAD_HEIGHT / 2);
    this.#write(`−${format.count(spanMs / 1000)} s`, this.zonesWidth, loadTop + LOAD_HEIGHT - 6);
    if (yOf(samples[0].from) < LOAD_HEIGHT - 40) {
      const centre = (this.gutter + this.width) / 2;
      this.#write("The history grows while this page is open", centre, loadTop + LOAD_HEIGHT - 18, { align: "center" });
    }
    return scale;
  }

  #stretch(image) {
    const source = new OffscreenCanvas(image.width, image.height);
    source.getContext("2d").putImageData(image, 0, 0);
    this.context.imageSmoothingEnabled = false;
    for (let column = 0; column < this.columns; column += 1) {
      const left = this.#left(column);
      const width = this.#left(column + 1) - left - this.gap;
      this.context.drawImage(source, column, 0, 1, LOAD_HEIGHT, left, this.loadTop, width, LOAD_HEIGHT);
    }
  }

  #paintSelection() {
    const { first, count, selected } = this.view;
    const column = Math.floor((selected - first) * this.columns / count);
    const left = this.#left(column);
    Object.assign(this.context, { strokeStyle: this.colours.text, lineWidth: 1 });
    const width = this.#left(column + 1) - left - this.gap;
    this.context.strokeRect(left - 0.5, KEYS_HEIGHT - 1.5, width + 1, this.height - KEYS_HEIGHT + 1);
  }
}

/** Nodes that may fail together are neighbours; those without a zone come last. */
export function byZone(nodes) {
  return nodes.toSorted((one, other) => !one.zone - !other.zone || (one.zone ?? "").localeCompare(other.zone ?? ""));
}

/** Edges between pixels would be blurred. */
function snap(position) {
  return Math.round(position * devicePixelRatio) / devicePixelRatio;
}

/** To 1, 2, 3 or 5 times a power of ten, so that colours keep their meaning from second to second. */
function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return power * ([1, 2, 3, 5].find((factor) => factor * power >= value) ?? 10);
}

/** Of a colour of the form `rgb(r, g, b)`. */
function channels(colour) {
  return colour.match(/[\d.]+/g).slice(0, 3).map(Number);
}

function pixel(colour) {
  return new Uint32Array(Uint8Array.of(...channels(colour), 255).buffer)[0];
}

function mix(from, to, share) {
  const [a, b] = [from, to].map(channels);
  return `rgb(${[0, 1, 2].map((at) => Math.round(a[at] + (b[at] - a[at]) * share)).join(", ")})`;
}
