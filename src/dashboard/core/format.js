// Writes numbers, sizes and times for people.

/**
 * Writes a whole number with narrow spaces, such as `10 009`.
 * @param {number} value
 */
export const number = (value) => String(Math.round(value)).replace(/\B(?=(\d{3})+$)/g, "\u202f");

/**
 * Writes a number for a list, in which 0 is a dash.
 * @param {number | null | undefined} value
 */
export const figure = (value) => (value ? number(value) : "–");

/**
 * Writes a number with its noun, such as `1 client` or `3 clients`.
 * @param {number} value
 * @param {string} one
 * @param {string} [many]
 */
export const count = (value, one, many = `${one}s`) => `${number(value)} ${value === 1 ? one : many}`;

/**
 * Writes a number with about three digits, such as `12.6k`.
 * @param {number} value
 */
export function short(value) {
  const [divisor, unit] = value >= 999_950 ? [1e6, "M"] : value >= 999.5 ? [1e3, "k"] : [1, ""];
  const scaled = value / divisor;
  return `${Number(scaled.toFixed(scaled < 10 || (unit && scaled < 100) ? 1 : 0))}${unit}`;
}

/** @param {number} perSecond */
export const rate = (perSecond) => `${short(perSecond)}/s`;

/**
 * Writes a size in units of 1,000 bytes.
 * @param {number} size
 */
export function bytes(size) {
  const power = Math.min(4, Math.floor(Math.log10(Math.max(1, size)) / 3));
  return power ? `${(size / 1000 ** power).toFixed(1)} ${" kMGT"[power]}B` : `${size} B`;
}

/** @type {[number, string][]} */
const UNITS = [
  [86_400, "d"],
  [3600, "h"],
  [60, "min"],
  [1, "s"],
];

/**
 * Writes a time span with at most two units, such as `2 min 18 s`.
 * @param {number} seconds
 */
export function duration(seconds) {
  const whole = Math.max(0, Math.round(seconds));
  const first = UNITS.findIndex(([size]) => whole >= size);
  if (first < 0) return "0\u00a0s";
  const [size, unit] = UNITS[first];
  const text = `${Math.floor(whole / size)}\u00a0${unit}`;
  const rest = size > 1 ? Math.floor((whole % size) / UNITS[first + 1][0]) : 0;
  return rest ? `${text} ${rest}\u00a0${UNITS[first + 1][1]}` : text;
}

/**
 * Writes a time of the reader's clock, with the date if it is not today.
 * @param {number} ms Unix milliseconds.
 * @param {boolean} [exact] Adds thousandths.
 */
export function clock(ms, exact = false) {
  const time = new Date(ms);
  const isToday = time.toDateString() === new Date().toDateString();
  const day = isToday ? "" : `${time.toLocaleDateString("en-GB", { day: "numeric", month: "short" })} `;
  const thousandths = exact ? `.${String(time.getMilliseconds()).padStart(3, "0")}` : "";
  return day + time.toTimeString().slice(0, 8) + thousandths;
}

/**
 * Writes a time for an axis, with seconds only if the ticks are less than a minute apart.
 * @param {number} ms
 * @param {number} stepSeconds
 */
export const tick = (ms, stepSeconds) => new Date(ms).toTimeString().slice(0, stepSeconds < 60 ? 8 : 5);

/**
 * Writes a reason such as `ServerBusy` or `connection_lost` as words.
 * @param {string} reason
 */
export const words = (reason) =>
  reason
    .replace(/([a-z])([A-Z])/g, "$1 $2")
    .replaceAll("_", " ")
    .toLowerCase();

/**
 * Makes a sentence of a message from a node.
 * @param {string} text
 */
export const capital = (text) => text.charAt(0).toUpperCase() + text.slice(1) + (/[.?!]$/.test(text) ? "" : ".");

/** @param {Iterable<number | null | undefined>} values */
export function sum(values) {
  let total = 0;
  for (const value of values) total += value ?? 0;
  return total;
}
