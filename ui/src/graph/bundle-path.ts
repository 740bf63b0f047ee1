/** SVG paths for the edges of the graph. An edge is drawn as a "bundle" of parallel lines, called "threads". */
import type { Waypoint } from "./layout";

/** Distance between the parallel lines of a bundle. */
export const THREAD_GAP = 2.9;

export interface BundleEnds {
  /** A bundle runs from the right side of the left box (`from`) to the left side of the right box (`to`). */
  fromX: number;
  fromY: number;
  toX: number;
  toY: number;
}

const round = (value: number) => Math.round(value * 10) / 10;

/** Returns one SVG path for the lines `first` to `last` (exclusive) of a bundle that has `count` lines. */
export function threadsPath(
  ends: BundleEnds,
  waypoints: readonly Waypoint[],
  count: number,
  first = 0,
  last = count,
): string {
  let path = "";
  for (let thread = first; thread < last; thread++) {
    const offset = (thread - (count - 1) / 2) * THREAD_GAP;
    let [x, y] = [ends.fromX, ends.fromY + offset];
    path += `M${round(x)} ${round(y)}`;
    const curveTo = (nextX: number, nextY: number) => {
      const middle = round((x + nextX) / 2);
      path +=
        Math.abs(nextY - y) < 0.5
          ? `H${round(nextX)}`
          : `C${middle} ${round(y)} ${middle} ${round(nextY)} ${round(nextX)} ${round(nextY)}`;
      [x, y] = [nextX, nextY];
    };
    for (const waypoint of waypoints) {
      curveTo(waypoint.left, waypoint.y + offset);
      if (waypoint.right < ends.toX) path += `H${round((x = waypoint.right))}`;
    }
    curveTo(ends.toX, ends.toY + offset);
  }
  return path;
}

export interface PathPoint {
  x: number;
  y: number;
}

/** Samples points about `spacing` apart along the centre line of a bundle, from left to right. */
export function bundlePoints(
  { fromX, fromY, toX, toY }: BundleEnds,
  waypoints: readonly Waypoint[],
  spacing: number,
): PathPoint[] {
  const corners = [
    { x: fromX, y: fromY },
    ...waypoints.flatMap(({ left, right, y }) => [
      { x: left, y },
      { x: Math.min(right, toX), y },
    ]),
    { x: toX, y: toY },
  ];
  return corners.slice(1).flatMap((to, index) => {
    const from = corners[index] ?? to;
    const steps = Math.max(1, Math.ceil(Math.hypot(to.x - from.x, to.y - from.y) / spacing));
    return Array.from({ length: steps }, (_, step) => {
      const t = (step + 1) / steps;
      return {
        x: from.x + (to.x - from.x) * (1.5 * t * (1 - t) + t ** 3),
        y: from.y + (to.y - from.y) * t ** 2 * (3 - 2 * t),
      };
    });
  });
}

/**
 * Returns the y-coordinates at which bundles attach to the side of a box, in input order. The bundles are stacked
 * in the order of their other ends, centred on `centre`, and fitted into `height`.
 */
export function portsAlong(
  bundles: readonly { other: number; threads: number }[],
  centre: number,
  height: number,
): number[] {
  const order = bundles
    .map((bundle, index) => ({ ...bundle, index }))
    .sort((a, b) => a.other - b.other || a.index - b.index);
  const sizes = order.map((bundle) => Math.max(1, bundle.threads) * THREAD_GAP + 3);
  const sum = sizes.reduce((total, size) => total + size, 0);
  const scale = Math.min(1, height / sum);
  const ports = new Array<number>(bundles.length).fill(centre);
  let y = centre - (sum * scale) / 2;
  order.forEach(({ index }, place) => {
    const size = (sizes[place] ?? 0) * scale;
    ports[index] = y + size / 2;
    y += size;
  });
  return ports;
}
