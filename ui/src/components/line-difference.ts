/** The difference between two texts, line by line. */

export interface DifferenceLine {
  kind: "same" | "removed" | "added";
  text: string;
}

/** Longer texts are shown as removed and added as a whole. */
const LINES_MAX = 2_000;

/** The shortest way from one text to the other: lines that are removed, added and kept. */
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

/** By the longest common subsequence. */
function changedLines(old: string[], next: string[]): DifferenceLine[] {
  const removed = (text: string): DifferenceLine => ({ kind: "removed", text });
  const added = (text: string): DifferenceLine => ({ kind: "added", text });
  if (old.length > LINES_MAX || next.length > LINES_MAX) return [...old.map(removed), ...next.map(added)];
  const width = next.length + 1;
  // Number of common lines in what follows old[i] and next[j], at i * width + j.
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

/** Leaves out long runs of equal lines; `undefined` stands for each of them. */
export function withoutDistantLines(lines: readonly DifferenceLine[], context = 3): (DifferenceLine | undefined)[] {
  const isNear = lines.map((_, index) =>
    lines.slice(Math.max(0, index - context), index + context + 1).some((line) => line.kind !== "same"),
  );
  // A mark for a single line would need as much space as the line.
  const isShown = isNear.map((near, index) => near || ((isNear[index - 1] ?? true) && (isNear[index + 1] ?? true)));
  return lines.flatMap((line, index) => (isShown[index] ? [line] : (isShown[index - 1] ?? true) ? [undefined] : []));
}
