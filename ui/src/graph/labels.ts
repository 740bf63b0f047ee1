/**
 * Places the labels of calls so that they overlap neither boxes nor other labels.
 *
 * Labels of calls with problems are placed first. Positions beside the bundle are tried from the target backwards,
 * preferring those that no line crosses. If the text fits nowhere, a shorter text is tried. If that also fails, the
 * label is omitted, and the metrics appear only in the call table.
 */
import { bytes, percent, rate } from "../core/format";
import { stoppedWord } from "../data/calls";
import { bundlePoints, THREAD_GAP, type PathPoint } from "./bundle-path";
import { drawnEnds, type BundleState, type DrawnBundle, type GraphDrawing } from "./drawing";
import { BOLD_FONT, FIGURE_FONT, textWidth } from "./text-width";

export interface Rectangle {
  x: number;
  y: number;
  width: number;
  height: number;
}

export interface PlacedLabel extends Rectangle {
  /** Key of the labelled bundle. */
  key: string;
  text: string;
  state: BundleState;
}

const HEIGHT = 16;
/** Minimum space around a label. */
const MARGIN = 2;
/** Distance by which labels may extend above and below the boxes, into the padding of the graph's frame. */
const OVERHANG = 14;
/** Cell size of the grid that indexes where lines run. */
const CELL = 4;
/** Preferred minimum distance to other bundles. A closer label could appear to belong to the wrong bundle. */
const CLEARANCE = 8;
/** Maximum distance between the label of an unhealthy call and its bundle, in label heights. */
const TROUBLE_ROWS = 4;

/** Bundle states in the order in which their labels are placed. */
const PRIORITIES: readonly BundleState[] = ["bad", "client-errors", "denied", "stopped", "healthy"];

/**
 * Returns the labels of a drawing. If `pointed` is given, returns more detailed labels for those hovered bundles
 * only.
 */
export function placeLabels(drawing: GraphDrawing, pointed?: readonly DrawnBundle[]): PlacedLabel[] {
  const bundles = pointed ?? drawing.bundles.filter((bundle) => !bundle.isMinor);
  const paths = new Map(
    bundles.map((bundle) => [bundle, bundlePoints(drawnEnds(bundle, drawing.isDetailed), bundle.waypoints, CELL)]),
  );
  const threads = threadCells(bundles, drawing.isDetailed);
  const labels: PlacedLabel[] = [];
  const isFree = (place: Rectangle) =>
    place.x >= 0 &&
    place.x + place.width <= drawing.width &&
    place.y >= -OVERHANG &&
    place.y + HEIGHT <= drawing.height + OVERHANG &&
    !drawing.boxes.some((box) => overlap(place, box, MARGIN)) &&
    !labels.some((label) => overlap(place, label, MARGIN));
  for (const bundle of [...bundles].sort(
    (a, b) => PRIORITIES.indexOf(a.state) - PRIORITIES.indexOf(b.state) || b.perSecond - a.perSecond,
  )) {
    const isAlert = bundle.state !== "healthy";
    const texts = labelTexts(bundle, drawing.isDetailed, pointed !== undefined);
    const attempts = Array.from({ length: isAlert ? TROUBLE_ROWS : 1 }, (_, row) =>
      texts.map((text) => ({ text, row })),
    ).flat();
    for (const { text, row } of attempts) {
      const free = placesBeside(
        bundle,
        paths.get(bundle) ?? [],
        textWidth(text, isAlert ? BOLD_FONT : FIGURE_FONT),
        row,
      ).filter(isFree);
      const place =
        free.find((candidate) => isClear(candidate, threads, bundle, CLEARANCE)) ??
        free.find((candidate) => isClear(candidate, threads, bundle, 0)) ??
        free[0];
      if (!place) continue;
      labels.push({ ...place, key: bundle.key, text, state: bundle.state });
      break;
    }
  }
  return labels;
}

export function overlap(a: Rectangle, b: Rectangle, margin = 0): boolean {
  return (
    a.x < b.x + b.width + margin &&
    b.x < a.x + a.width + margin &&
    a.y < b.y + b.height + margin &&
    b.y < a.y + a.height + margin
  );
}

/**
 * Returns the candidate texts for a label, longest first. In a compact graph, only calls with problems and hovered
 * calls have labels.
 */
function labelTexts(bundle: DrawnBundle, isDetailed: boolean, isPointed: boolean): string[] {
  // Show bytes per second for TCP, because long-lived connections carry data even when the connection rate is 0.
  const tcpBytes = bundle.rows.every((row) => row.isTcp)
    ? bundle.rows.reduce((sum, row) => sum + (row.bytesPerSecond ?? 0), 0)
    : 0;
  const perSecond = `${tcpBytes > 0 ? bytes(tcpBytes) : rate(bundle.perSecond)}/s`;
  if (bundle.state === "client-errors")
    return [`${percent(Math.max(...bundle.rows.map((row) => row.clientErrors)))} 4xx`, "4xx"];
  if (bundle.state !== "bad" && !isDetailed && !isPointed) return [];
  if (bundle.state === "stopped") return bundle.rows.slice(0, 1).map(stoppedWord);
  if (bundle.state !== "bad") return [bundle.state === "denied" ? "denied" : perSecond];
  const share = percent(bundle.isRefused ? bundle.refused : Math.max(...bundle.rows.map((row) => row.failed)));
  const texts = bundle.isRefused ? [`${share} refused`, "refused", share] : [`${share} fail`, share];
  return isPointed ? [`${perSecond}, ${texts[0] ?? ""}`, ...texts] : texts;
}

/** Minimum number of path points between two candidate positions. */
const PLACE_STRIDE = 3;
/** Maximum number of path points at which a label is tried, per bundle. */
const PLACES_MAX = 60;

/**
 * Returns candidate positions above and below a bundle, starting near the target. `row` moves them outwards by that
 * many label heights.
 */
function placesBeside(bundle: DrawnBundle, path: readonly PathPoint[], width: number, row: number): Rectangle[] {
  const distance = Math.max(bundle.isRefused ? 11 : 3, (bundle.threads * THREAD_GAP) / 2) + MARGIN + row * HEIGHT;
  const stride = Math.max(PLACE_STRIDE, Math.ceil(path.length / PLACES_MAX));
  const [first, last] = [bundle.ends.fromX + 2 * MARGIN, bundle.ends.toX - 2 * MARGIN];
  const points = path.filter((_, index) => (path.length - 1 - index) % stride === 0);
  return (bundle.isBackward ? points : points.reverse()).flatMap((point) => {
    // Try the label centred on the point, then right-aligned and left-aligned, which fit better where the bundle
    // is steep.
    const lefts = [point.x - width / 2, point.x - width, point.x].map((x) =>
      Math.max(first, Math.min(last - width, x)),
    );
    return [...new Set(lefts)].flatMap((x) =>
      [point.y - distance - HEIGHT, point.y + distance].map((y) => ({ x, y, width, height: HEIGHT })),
    );
  });
}

const cellKey = (column: number, row: number) => column * 100_000 + row;

/** Maps each grid cell to the bundles that pass through it. */
function threadCells(bundles: readonly DrawnBundle[], isDetailed: boolean): Map<number, Set<DrawnBundle>> {
  const cells = new Map<number, Set<DrawnBundle>>();
  for (const bundle of bundles) {
    const half = ((bundle.threads - 1) * THREAD_GAP) / 2;
    // Include the full path, because a dotted line continues from the bar of a refused call to its target.
    const path = [drawnEnds(bundle, isDetailed), bundle.ends].flatMap((ends) =>
      bundlePoints(ends, bundle.waypoints, CELL),
    );
    for (const key of path.flatMap(({ x, y }) =>
      [-half, 0, half].map((offset) => cellKey(Math.floor(x / CELL), Math.floor((y + offset) / CELL))),
    )) {
      cells.set(key, (cells.get(key) ?? new Set<DrawnBundle>()).add(bundle));
    }
  }
  return cells;
}

/**
 * Returns whether no line crosses the rectangle and no bundle other than `own` is within `clearance` above or below
 * it.
 */
function isClear(
  { x, y, width, height }: Rectangle,
  cells: ReadonlyMap<number, ReadonlySet<DrawnBundle>>,
  own: DrawnBundle,
  clearance: number,
): boolean {
  for (let column = Math.floor(x / CELL); column * CELL < x + width; column++) {
    for (let row = Math.ceil((y - clearance) / CELL); (row + 1) * CELL < y + height + clearance; row++) {
      const passing = cells.get(cellKey(column, row));
      const isWithin = row * CELL >= y && (row + 1) * CELL < y + height;
      if (passing && (isWithin || passing.size > 1 || !passing.has(own))) return false;
    }
  }
  return true;
}
