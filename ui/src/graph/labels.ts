/**
 * Places of the labels of calls. A label covers neither a box nor another label.
 *
 * Trouble chooses first. Each label tries places beside its bundle, from the target backwards, and prefers one without threads.
 * If its text fits nowhere, it tries a shorter one; then it is left out, and the table of calls has its figures.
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
  /** That of the bundle. */
  key: string;
  text: string;
  state: BundleState;
}

const HEIGHT = 16;
/** Least space around a label. */
const MARGIN = 2;
/** The frame of the graph has this much space above and below the boxes. */
const OVERHANG = 14;
/** Side of the squares by which threads are looked up. */
const CELL = 4;
/** A label that is nearer to another bundle may be taken for that one's. */
const CLEARANCE = 8;
/** How far the label of a troubled call may be from its bundle, in heights of a label. */
const TROUBLE_ROWS = 4;

/** The order in which labels choose their places. */
const PRIORITIES: readonly BundleState[] = ["bad", "client-errors", "denied", "stopped", "healthy"];

/** The labels of a drawing, or only those of the bundles that are pointed at, which say more. */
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

/** What a label may say, the longest text first. Between names without cards, only trouble has a label. */
function labelTexts(bundle: DrawnBundle, isDetailed: boolean, isPointed: boolean): string[] {
  // Long-lived TCP connections carry data at a rate of 0 new connections.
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

/** Number of points of a path between two places that are tried. */
const PLACE_STRIDE = 3;
/** Places that are tried along one bundle, on each side. */
const PLACES_MAX = 60;

/** Places above and below a bundle, those near the target first. `row`: further away by so many labels. */
function placesBeside(bundle: DrawnBundle, path: readonly PathPoint[], width: number, row: number): Rectangle[] {
  const distance = Math.max(bundle.isRefused ? 11 : 3, (bundle.threads * THREAD_GAP) / 2) + MARGIN + row * HEIGHT;
  const stride = Math.max(PLACE_STRIDE, Math.ceil(path.length / PLACES_MAX));
  const [first, last] = [bundle.ends.fromX + 2 * MARGIN, bundle.ends.toX - 2 * MARGIN];
  const points = path.filter((_, index) => (path.length - 1 - index) % stride === 0);
  return (bundle.isBackward ? points : points.reverse()).flatMap((point) => {
    // Centred, or with a corner at the bundle where that is steep.
    const lefts = [point.x - width / 2, point.x - width, point.x].map((x) =>
      Math.max(first, Math.min(last - width, x)),
    );
    return [...new Set(lefts)].flatMap((x) =>
      [point.y - distance - HEIGHT, point.y + distance].map((y) => ({ x, y, width, height: HEIGHT })),
    );
  });
}

const cellKey = (column: number, row: number) => column * 100_000 + row;

/** The bundles that pass each square. */
function threadCells(bundles: readonly DrawnBundle[], isDetailed: boolean): Map<number, Set<DrawnBundle>> {
  const cells = new Map<number, Set<DrawnBundle>>();
  for (const bundle of bundles) {
    const half = ((bundle.threads - 1) * THREAD_GAP) / 2;
    // After the bar of a refused call, dots lead on to its target.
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

/** Whether no thread crosses the place, and no other bundle than `own` comes within `clearance` above or below it. */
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
