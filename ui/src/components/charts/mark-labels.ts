/** Minimum space between two labels, in pixels. */
const GAP = 10;

/** The position of a mark on an axis and the width of its label, in pixels. */
export interface LabelledMark {
  x: number;
  width: number;
}

/** The side of its mark on which a label is drawn, or `undefined` if the label does not fit. */
export type LabelSide = "after" | "before" | undefined;

/**
 * Places labels so that they do not overlap or extend beyond the axis. Later marks take priority. A label placed
 * before its mark never spans the previous mark, because it would appear to belong to that mark. `marks` must be
 * sorted by `x`.
 */
export function labelSides(marks: readonly LabelledMark[], axisWidth: number): LabelSide[] {
  let free = axisWidth;
  const sides = marks.map((): LabelSide => undefined);
  for (const [index, { x, width }] of [...marks.entries()].reverse()) {
    const previous = marks[index - 1]?.x ?? 0;
    const side = x + width <= free ? "after" : x <= free && x - width >= previous ? "before" : undefined;
    if (side) free = (side === "after" ? x : x - width) - GAP;
    sides[index] = side;
  }
  return sides;
}
