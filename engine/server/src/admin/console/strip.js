// The key range as a control: which shard is selected, and which part is in view.

import { byId, show } from "./dom.js";
import * as format from "./format.js";
import { indexOfKey, keyBytes } from "./history.js";
import { Painter } from "./paint.js";
import { showShard } from "./panels.js";

const ZOOM_STEP = 4;
/** Zooming in ends at this many shards. */
const SHOWN_MIN = 16;

export class Strip {
  #overview = null;
  /** A key of the chosen shard, since splits and merges change numbers and positions. `null`: follow the busiest. */
  #chosenKey = null;
  #busiestKey = "";
  #zoom = 1;
  #view = { first: 0, count: 0, selected: 0, measure: "requests" };

  constructor(history) {
    this.history = history;
    this.canvas = byId("strip");
    this.painter = new Painter(this.canvas, history);
    this.canvas.addEventListener("keydown", (event) => this.#onKey(event));
    this.canvas.addEventListener("click", (event) => this.#select(this.#at(event).index));
    this.canvas.addEventListener("mousemove", (event) => this.#showTip(event));
    this.canvas.addEventListener("mouseleave", () => byId("tip").hidden = true);
    byId("zoom-in").addEventListener("click", () => this.#zoomBy(ZOOM_STEP));
    byId("zoom-out").addEventListener("click", () => this.#zoomBy(1 / ZOOM_STEP));
    byId("find").addEventListener("input", (event) => this.#find(event.target.value));
    byId("measures").addEventListener("change", (event) => {
      this.#view.measure = event.target.value;
      this.#render();
    });
    addEventListener("resize", () => this.#render());
  }

  /** The history must have `overview` already. */
  update(overview) {
    this.#overview = overview;
    const loads = overview.shards.map((shard) => shard.reads + shard.writes);
    const busiest = loads.reduce((best, load, index) => load > loads[best] ? index : best, 0);
    // Under even load the selection would jump each second.
    if (loads[busiest] > 1.25 * loads[indexOfKey(this.history.starts, this.#busiestKey)]) {
      this.#busiestKey = this.history.starts[busiest];
    }
    this.#render();
  }

  changeTheme() {
    this.painter.readColours();
    this.#render();
  }

  /** Returns whether there is a shard with this number. */
  selectShard(number) {
    const index = this.#overview.shards.findIndex(({ shard }) => shard === number);
    if (index >= 0) this.#select(index);
    return index >= 0;
  }

  #select(index) {
    const { starts } = this.history;
    this.#choose(starts[Math.max(0, Math.min(index, starts.length - 1))]);
  }

  #choose(key) {
    this.#chosenKey = key;
    this.#render();
  }

  #find(text) {
    const isShard = /^#\d+$/.test(text) && this.selectShard(Number(text.slice(1)));
    byId("find").setAttribute("aria-invalid", /^#\d+$/.test(text) && !isShard);
    if (!isShard) this.#choose(text === "" ? null : keyBytes(text));
  }

  #zoomBy(factor) {
    const { shards } = this.#overview;
    if (factor > 1 && this.#view.count <= SHOWN_MIN) return;
    this.#zoom = Math.max(1, this.#zoom * factor);
    // The view must not move away with the load.
    if (this.#zoom > 1) this.#chosenKey ??= this.#busiestKey;
    this.#view.first = this.#view.selected - Math.floor(Math.max(shards.length / this.#zoom, SHOWN_MIN) / 2);
    this.#render();
  }

  #onKey(event) {
    if (event.ctrlKey || event.metaKey || event.altKey) return;
    const { selected, count } = this.#view;
    const page = Math.ceil(count / 10);
    const action = {
      ArrowLeft: () => this.#select(selected - 1),
      ArrowRight: () => this.#select(selected + 1),
      ArrowDown: () => this.#select(selected - 1),
      ArrowUp: () => this.#select(selected + 1),
      PageDown: () => this.#select(selected - page),
      PageUp: () => this.#select(selected + page),
      Home: () => this.#select(0),
      End: () => this.#select(Infinity),
      Escape: () => this.#choose(null),
      "+": () => this.#zoomBy(ZOOM_STEP),
      "=": () => this.#zoomBy(ZOOM_STEP),
      "-": () => this.#zoomBy(1 / ZOOM_STEP),
    }[event.key];
    if (!action) return;
    event.preventDefault();
    action();
  }

  #at(event) {
    return this.painter.at(event.offsetX, event.offsetY);
  }

  #withUnit(value) {
    const { measure } = this.#view;
    return `${format.count(value)} ${measure === "lag" ? "entries behind" : `${measure}/s`}`;
  }

  #showTip(event) {
    const { index, sample, value } = this.#at(event);
    const tip = byId("tip");
    show(tip, `Shard ${this.#overview.shards[index].shard} · ${this.#withUnit(value)} · ${format.clock(sample.to)}`);
    tip.hidden = false;
    const left = Math.max(0, Math.min(event.offsetX - tip.offsetWidth / 2, this.canvas.clientWidth - tip.offsetWidth));
    tip.style.left = `${this.canvas.offsetLeft + left}px`;
    tip.style.top = `${this.canvas.offsetTop + event.offsetY - 34}px`;
  }

  #render() {
    const shards = this.#overview?.shards ?? [];
    byId("range").hidden = shards.length === 0;
    if (shards.length === 0) return;
    const view = this.#view;
    view.selected = indexOfKey(this.history.starts, this.#chosenKey ?? this.#busiestKey);
    view.count = Math.min(shards.length, Math.max(Math.ceil(shards.length / this.#zoom), SHOWN_MIN));
    // The view moves no further than it must to contain the selection.
    view.first = Math.max(view.first, view.selected - view.count + 1, 0);
    view.first = Math.min(view.first, view.selected, shards.length - view.count);
    const scale = this.#withUnit(this.painter.paint(this.#overview, view));
    byId("legend").style.setProperty("--gutter", `${this.painter.gutter}px`);
    const part = view.count < shards.length ? ` · ${format.plural(view.count, "shard")} in view` : "";
    show(byId("scale"), scale + part);
    byId("zoom").hidden = shards.length <= SHOWN_MIN;
    const shard = shards[view.selected];
    const leader = shard.leader === null ? "no leader" : `led by node ${shard.leader}`;
    this.canvas.setAttribute("aria-valuemax", shards.length);
    this.canvas.setAttribute("aria-valuenow", view.selected + 1);
    this.canvas.setAttribute("aria-valuetext", `Shard ${shard.shard} from ${shard.start || "the start"}, ${leader}`);
    showShard(shard, this.#overview.nodes, this.#chosenKey === null);
  }
}
