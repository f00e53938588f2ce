// The load of the last minutes.
//
// Each sample keeps the shards' boundaries of its time, and is mapped to the present shards by key. So both parts of a
// split shard show its former load, and a merged shard shows the sum of its parts.

/** Samples are at least a second apart, so this bounds the memory too: 16 MB for 4,000 shards. */
export const KEPT_MS = 300_000;
const SAMPLE_MS = 1000;

/** A key with `\xNN` as a string of bytes, which compares as the store's keys do. */
export function keyBytes(text) {
  const bytes = Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join("");
  return bytes.replace(/\\x([0-9a-f]{2})|\\\\/gi, (_, hex) => hex ? String.fromCharCode(parseInt(hex, 16)) : "\\");
}

/** The index of the shard that has `key`, given the first keys of all. */
export function indexOfKey(starts, key) {
  let [low, high] = [0, starts.length - 1];
  while (low < high) {
    const middle = Math.ceil((low + high) / 2);
    if (starts[middle] <= key) low = middle;
    else high = middle - 1;
  }
  return low;
}

export function sum(items, valueOf) {
  return items.reduce((total, item) => total + valueOf(item), 0);
}

function added(left, right) {
  const sums = left.slice();
  for (let at = 0; at < sums.length; at += 1) sums[at] += right[at];
  return sums;
}

export class History {
  /** Oldest first. */
  samples = [];
  /** The first keys of the present shards. Samples share the list until a boundary changes. */
  starts = [];
  #bytesOfText = new Map();

  /** Without `followsLast`, the time since the last sample stays empty. */
  add(overview, followsLast) {
    const { nodes, shards, waterfall, refused = {} } = overview;
    const running = new Set(nodes.filter((node) => node.runs).map((node) => node.node_id));
    // The browser's clock: the node's may differ, and a proxy may change between nodes.
    const to = Date.now();
    this.samples = this.samples.filter((sample) => sample.to > to - KEPT_MS && sample.to < to);
    this.#updateStarts(shards);
    const column = (Type, valueOf) => new Type(shards.map(valueOf));
    this.samples.push({
      from: followsLast && this.samples.length > 0 ? this.samples.at(-1).to : to - SAMPLE_MS,
      to,
      starts: this.starts,
      reads: column(Float32Array, (shard) => shard.reads),
      writes: column(Float32Array, (shard) => shard.writes),
      lag: column(Float32Array, (shard) => shard.lag_entries),
      // Followers name a failed leader until the election.
      leaderless: column(Uint8Array, (shard) => !running.has(shard.leader)),
      totals: {
        reads: sum(shards, (shard) => shard.reads),
        writes: sum(shards, (shard) => shard.writes),
        refused: sum(Object.values(refused), (rate) => rate),
        writeMs: waterfall.length > 0 ? sum(waterfall, (step) => step.ms) : null,
      },
    });
  }

  /** The values of `sample` for the present shards. `measure` is one of its columns, or "requests". */
  values(sample, measure) {
    const then = measure === "requests" ? added(sample.reads, sample.writes) : sample[measure];
    const [former, present] = [sample.starts, this.starts];
    if (former === present) return then;
    // Walks along both lists, and adds each former shard to each present one that it overlaps.
    const now = new Float32Array(present.length);
    for (let old = 0, index = 0; old < former.length && index < present.length;) {
      now[index] += then[old];
      const oldEnd = former[old + 1];
      const end = present[index + 1];
      const endsFirst = oldEnd !== end && (end === undefined || oldEnd < end);
      if (endsFirst || oldEnd === end) old += 1;
      if (!endsFirst) index += 1;
    }
    return now;
  }

  #updateStarts(shards) {
    const known = this.#bytesOfText;
    const starts = shards.map(({ start }) => known.get(start) ?? keyBytes(start));
    if (starts.length === this.starts.length && starts.every((start, at) => start === this.starts[at])) return;
    this.starts = starts;
    this.#bytesOfText = new Map(shards.map(({ start }, at) => [start, starts[at]]));
  }
}
