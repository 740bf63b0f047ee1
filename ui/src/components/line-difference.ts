/** One line of a diff between two texts. */

export interface DifferenceLine {
  kind: "same" | "removed" | "added";
  text: string;
}

/** Maximum number of lines to compare. A longer changed region is shown as entirely removed and added. */
const LINES_MAX = 2_000;

/** Computes a line-by-line diff of two texts. */
export function lineDifference(before: string, after: string): DifferenceLine[] {
  const [old, next] = [splitLines(before), splitLines(after)];
  let start = 0;
  while (start < old.length && start < next.length && old[start] === next[start]) start++;
  let end = 0;
  while (end < Math.min(old.length, next.length) - start && old.at(-1 - end) === next.at(-1 - end)) end++;
  const middle = changedLines(old.slice(start, old.length - end), next.slice(start, next.length - end));
  const same = (lines: string[]) => lines.map((text): DifferenceLine => ({ kind: "same", text }));
  return [...same(old.slice(0, start)), ...middle, ...same(old.slice(old.length - end))];
}

function splitLines(text: string): string[] {
  return text === "" ? [] : text.replace(/\n$/, "").split("\n");
}

/** Diffs two lists of lines using their longest common subsequence. */
function changedLines(old: string[], next: string[]): DifferenceLine[] {
  const removed = (text: string): DifferenceLine => ({ kind: "removed", text });
  const added = (text: string): DifferenceLine => ({ kind: "added", text });
  if (old.length > LINES_MAX || next.length > LINES_MAX) return [...old.map(removed), ...next.map(added)];
  const width = next.length + 1;
  // `common[i * width + j]` is the length of the longest common subsequence of `old.slice(i)` and
  // `next.slice(j)`.
  const common = new Uint16Array((old.length + 1) * width);
  const at = (i: number, j: number) => common[i * width + j] ?? 0;
  for (let i = old.length - 1; i >= 0; i--) {
    for (let j = next.length - 1; j >= 0; j--) {
      common[i * width + j] = old[i] === next[j] ? at(i + 1, j + 1) + 1 : Math.max(at(i + 1, j), at(i, j + 1));
    }
  }
  const lines: DifferenceLine[] = [];
  let [i, j] = [0, 0];
  while (i < old.length || j < next.length) {
    const [a, b] = [old[i], next[j]];
    const isKept = a !== undefined && a === b;
    const isRemoved = !isKept && a !== undefined && (b === undefined || at(i + 1, j) >= at(i, j + 1));
    if (isKept) lines.push({ kind: "same", text: a });
    else lines.push(isRemoved ? removed(a) : added(b ?? ""));
    if (isKept || isRemoved) i++;
    if (!isRemoved) j++;
  }
  return lines;
}

/**
 * Replaces each run of unchanged lines that are more than `context` lines from a change with one `undefined`
 * marker.
 */
export function withoutDistantLines(lines: readonly DifferenceLine[], context = 3): (DifferenceLine | undefined)[] {
  const isNear = lines.map((_, index) =>
    lines.slice(Math.max(0, index - context), index + context + 1).some((line) => line.kind !== "same"),
  );
  // Do not collapse a single line, because the marker would take the same space.
  const isShown = isNear.map((near, index) => near || ((isNear[index - 1] ?? true) && (isNear[index + 1] ?? true)));
  return lines.flatMap((line, index) => (isShown[index] ? [line] : (isShown[index - 1] ?? true) ? [undefined] : []));
}
