// Compares two texts line by line.

/** Above this many pairs of lines, the part that differs counts as replaced. */
const PAIRS_MAX = 250_000;

/**
 * Lists the lines of both texts in order, each marked as kept, removed or added, by their longest common subsequence.
 * @template {{text: string}} Line
 * @param {Line[]} before
 * @param {Line[]} after
 * @returns {{line: Line, change: "kept" | "removed" | "added"}[]}
 */
export function difference(before, after) {
  const shorter = Math.min(before.length, after.length);
  let [start, end] = [0, 0];
  while (start < shorter && before[start].text === after[start].text) start++;
  while (start + end < shorter && before.at(-1 - end)?.text === after.at(-1 - end)?.text) end++;
  const [old, fresh] = [before, after].map((lines) => lines.slice(start, lines.length - end));
  // `common[i][j]` is the number of lines that the old text from `i` on shares with the fresh one from `j` on.
  const common = old.length * fresh.length > PAIRS_MAX ? [] : old.map(() => new Uint16Array(fresh.length));
  /** @type {(i: number, j: number) => number} */
  const shared = (i, j) => common[i]?.[j] ?? 0;
  for (let i = common.length - 1; i >= 0; i--) {
    for (let j = fresh.length - 1; j >= 0; j--) {
      common[i][j] =
        old[i].text === fresh[j].text ? shared(i + 1, j + 1) + 1 : Math.max(shared(i + 1, j), shared(i, j + 1));
    }
  }
  /** @type {{line: Line, change: "kept" | "removed" | "added"}[]} */
  const all = after.slice(0, start).map((line) => ({ line, change: "kept" }));
  for (let [i, j] = [0, 0]; i < old.length || j < fresh.length;) {
    if (old[i]?.text === fresh[j]?.text) {
      all.push({ line: fresh[j++], change: "kept" });
      i++;
    } else if (i < old.length && shared(i + 1, j) >= shared(i, j + 1)) all.push({ line: old[i++], change: "removed" });
    else all.push({ line: fresh[j++], change: "added" });
  }
  return all.concat(after.slice(after.length - end).map((line) => ({ line, change: "kept" })));
}
