// Numbers, times and keys as text. Unknown values are a dash.

const UNKNOWN = "–";
const WHOLE = new Intl.NumberFormat("en-US", { maximumFractionDigits: 0 });
const CLOCK = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });

export function count(value) {
  if (value == null) return UNKNOWN;
  return value > 0 && value < 0.5 ? "<1" : WHOLE.format(value);
}

export function plural(value, noun, nouns = `${noun}s`) {
  return `${count(value)} ${value === 1 ? noun : nouns}`;
}

export function percent(share) {
  return `${count(share * 100)} %`;
}

export function bytes(value) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  const power = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), units.length - 1);
  const scaled = value / 1024 ** power;
  return `${scaled.toFixed(power > 0 && scaled < 100 ? 1 : 0)} ${units[power]}`;
}

export function milliseconds(value) {
  if (value == null) return UNKNOWN;
  return value < 100 ? `${value.toFixed(value < 10 ? 2 : 1)} ms` : `${count(value)} ms`;
}

/** In the largest unit of which there are at least two. */
export function duration(seconds) {
  const units = [["days", 86400], ["h", 3600], ["min", 60]];
  const [name, length] = units.find(([, length]) => seconds >= 2 * length) ?? ["s", 1];
  return `${count(Math.floor(Math.max(seconds, 0) / length))} ${name}`;
}

/** The time of day in the browser's zone. */
export function clock(unixMs) {
  return CLOCK.format(unixMs);
}

/** Omits the middle, because neighbouring keys differ at their ends. */
export function shortened(key, length) {
  if (key.length <= length) return key;
  const head = Math.floor((length - 1) / 2);
  return `${key.slice(0, head)}…${key.slice(head + 1 - length)}`;
}
