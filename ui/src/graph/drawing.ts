/** A box of the traffic graph with its computed position and size. */
import { hasRefusals, isDenied, isFailing, isMostly4xx, threadCount } from "../data/calls";
import { boxSize, HEAD_HEIGHT, NAME_BOX, VERSION_HEIGHT } from "./box-texts";
import { portsAlong, type BundleEnds } from "./bundle-path";
import { OTHERS } from "./fold";
import { layOut, type EdgeRoute, type LayoutEdge, type Waypoint } from "./layout";
import type { GraphBox, GraphBundle, TrafficGraphModel } from "./model";

export interface DrawnBox extends GraphBox {
  x: number;
  y: number;
  width: number;
  height: number;
  layer: number;
}

/** Display state of a bundle. `bad` means that calls fail, or are refused without an explicit deny. */
export type BundleState = "bad" | "client-errors" | "stopped" | "denied" | "healthy";

export interface DrawnBundle extends GraphBundle {
  ends: BundleEnds;
  waypoints: Waypoint[];
  isBackward: boolean;
  threads: number;
  /** Whether the call is refused, in which case the bundle ends at a bar before its target. */
  isRefused: boolean;
  isFailing: boolean;
  /** Determines the colour and the label of the bundle. */
  state: BundleState;
  /**
   * Whether the bundle is drawn only while one of its boxes is hovered. This applies to edges of groups, which are
   * too numerous, and to edges between bands, which would cross the whole graph.
   */
  isMinor: boolean;
}

export interface GraphDrawing {
  boxes: DrawnBox[];
  bundles: DrawnBundle[];
  width: number;
  height: number;
  isDetailed: boolean;
}

/** Layout state carried over from the previous drawing, so that boxes keep their positions. */
export interface DrawingMemory {
  /** All edges seen so far. Idle edges stay in the layout, so that their boxes do not move. */
  edges: Map<string, LayoutEdge>;
  centres: Map<string, number>;
}

export const newMemory = (): DrawingMemory => ({ edges: new Map(), centres: new Map() });

const CARD = { gapX: 78, gapY: 44 };
const NAME = { gapX: 52, gapY: 20 };
/** Above this number of boxes, the vertical gap between boxes is halved. */
const MANY = 60;
/** Above this number of boxes, calls with problems are laid out in a separate horizontal band at the top. */
const ONE_BAND_MAX = 40;
/** Length of an arrowhead, including the gap before the box. */
const HEAD = 9;
/** Distance between the bar of a refused call and its target. Compact graphs use `NAME_REFUSED_GAP` instead. */
const REFUSED_GAP = 68;
const NAME_REFUSED_GAP = 22;

export function drawGraph(model: TrafficGraphModel, width: number, memory: DrawingMemory): GraphDrawing {
  const { isDetailed } = model;
  const style = isDetailed ? CARD : model.boxes.length > MANY ? { ...NAME, gapY: NAME.gapY / 2 } : NAME;
  const sized = model.boxes.map((box) => ({ ...box, ...boxSize(box, isDetailed) }));
  const ids = new Set(model.boxes.filter((box) => box.services === 1).map((box) => box.id));
  const busiest = Math.max(...model.bundles.map((bundle) => bundle.perSecond), 0);
  for (const bundle of model.bundles) {
    const key = `${bundle.source} ${bundle.target}`;
    // Keep the initial weight of each edge, so that boxes do not move when traffic changes.
    if (!memory.edges.has(key))
      memory.edges.set(key, {
        source: bundle.source,
        target: bundle.target,
        weight: threadCount(bundle.perSecond, busiest) || 1,
      });
  }
  const edges = [...memory.edges].filter(
    ([key, edge]) => (ids.has(edge.source) && ids.has(edge.target)) || !memory.edges.delete(key),
  );
  const troubledKeys = new Set(
    model.boxes.length > ONE_BAND_MAX
      ? model.bundles.filter(hasTrouble).map((bundle) => `${bundle.source} ${bundle.target}`)
      : [],
  );
  const troubled = edges.filter(([key]) => troubledKeys.has(key));
  const above = endsOf(troubled);
  const boxes: DrawnBox[] = [];
  const routes = new Map<string, EdgeRoute | undefined>();
  let [fullWidth, bottom] = [width, 0];
  for (const band of [troubled, edges.filter(([, edge]) => !above.has(edge.source) && !above.has(edge.target))]) {
    // In a compact graph, only boxes with an edge inside this band are placed in its layers.
    const connected = endsOf(band);
    const members = sized.filter((box) => connected.has(box.id) || (isDetailed && band !== troubled));
    if (members.length === 0) continue;
    const top = bottom > 0 ? bottom + BAND_GAP : 0;
    const layout = layOut(
      members,
      band.map(([, edge]) => edge),
      { width, ...style, previous: memory.centres },
    );
    layout.routes.forEach((route, index) =>
      routes.set(band[index]?.[0] ?? "", {
        ...route,
        waypoints: route.waypoints.map((point) => ({ ...point, y: point.y + top })),
      }),
    );
    const placed = members.map((box): DrawnBox => ({
      ...box,
      ...(layout.nodes.get(box.id) ?? { x: 0, y: 0, layer: 0 }),
    }));
    const layerWidth = (layer: number) =>
      Math.max(...placed.filter((box) => box.layer === layer).map((box) => box.width));
    boxes.push(...placed.map((box) => ({ ...box, y: box.y + top, width: layerWidth(box.layer) })));
    [fullWidth, bottom] = [Math.max(fullWidth, layout.width), top + layout.height];
  }
  const layered = new Set(boxes.map((box) => box.id));
  boxes.push(
    ...placeInRows(
      sized.filter((box) => !layered.has(box.id)),
      bottom,
      fullWidth,
    ),
  );
  memory.centres = new Map(boxes.map((box) => [box.id, box.y + box.height / 2]));
  const boxOf = new Map(boxes.map((box) => [box.id, box]));
  const bundles = model.bundles.flatMap((bundle): DrawnBundle[] => {
    const [source, target] = [boxOf.get(bundle.source), boxOf.get(bundle.target)];
    const known = routes.get(`${bundle.source} ${bundle.target}`);
    if (!source || !target || source === target) return [];
    const route = known ?? { isBackward: source.x > target.x, waypoints: [] };
    const [left, right] = route.isBackward ? [target, source] : [source, target];
    const ends = { fromX: left.x + left.width, fromY: 0, toX: right.x, toY: 0 };
    const threads = Math.max(1, threadCount(bundle.perSecond, busiest));
    const trouble = {
      isRefused: isRefusedBundle(bundle),
      isFailing: bundle.rows.some(isFailing),
      state: stateOf(bundle),
    };
    return [{ ...bundle, ...route, ...trouble, isMinor: !known, ends, threads }];
  });
  connectToBoxes(bundles, boxOf);
  bundles.forEach(straighten);
  // Sort bad bundles last, so that they are drawn on top.
  bundles.sort((a, b) => Number(a.state === "bad") - Number(b.state === "bad"));
  const height = Math.max(...boxes.map((box) => box.y + box.height), bottom);
  return { boxes, bundles, width: fullWidth, height, isDetailed };
}

/** Vertical space between bands, and above the rows of remaining boxes. */
const BAND_GAP = 36;

const endsOf = (edges: readonly [string, LayoutEdge][]) =>
  new Set(edges.flatMap(([, edge]) => [edge.source, edge.target]));

/**
 * Places the boxes that are not in any layer in rows at the bottom. These are mainly groups and services that call
 * only group members.
 */
function placeInRows(
  boxes: readonly (GraphBox & { width: number; height: number })[],
  top: number,
  width: number,
): DrawnBox[] {
  const step = { x: NAME_BOX.width + NAME.gapY, y: NAME_BOX.height + NAME.gapY / 2 };
  const columns = Math.max(1, Math.floor((width + NAME.gapY) / step.x));
  const place = (box: GraphBox) => (box.title === OTHERS ? 2 : box.services > 1 ? 1 : 0);
  return [...boxes]
    .sort((a, b) => place(a) - place(b) || b.services - a.services || a.title.localeCompare(b.title))
    .map((box, index) => ({
      ...box,
      width: NAME_BOX.width,
      layer: -1 - (index % columns),
      x: (index % columns) * step.x,
      y: top + (top > 0 ? BAND_GAP : 0) + Math.floor(index / columns) * step.y,
    }));
}

const isRefusedBundle = (bundle: GraphBundle) => bundle.rows.every(hasRefusals) && bundle.refused > 0.5;
const hasTrouble = (bundle: GraphBundle) => ["bad", "client-errors"].includes(stateOf(bundle));

function stateOf(bundle: GraphBundle): BundleState {
  const { rows } = bundle;
  if (rows.some(isFailing)) return "bad";
  if (isRefusedBundle(bundle)) return rows.every(isDenied) ? "denied" : "bad";
  if (rows.some(isMostly4xx)) return "client-errors";
  return rows.every((row) => row.stopped) ? "stopped" : "healthy";
}

const leftOf = (bundle: DrawnBundle) => (bundle.isBackward ? bundle.target : bundle.source);
const rightOf = (bundle: DrawnBundle) => (bundle.isBackward ? bundle.source : bundle.target);

/** Computes the points at which the bundles attach to the sides of their boxes. */
function connectToBoxes(bundles: DrawnBundle[], boxOf: ReadonlyMap<string, DrawnBox>): void {
  const centre = (id: string) => (boxOf.get(id)?.y ?? 0) + (boxOf.get(id)?.height ?? 0) / 2;
  for (const bundle of bundles.filter((bundle) => bundle.isMinor)) {
    Object.assign(bundle.ends, { fromY: centre(leftOf(bundle)), toY: centre(rightOf(bundle)) });
  }
  for (const box of boxOf.values()) {
    const leaving = bundles.filter((bundle) => !bundle.isMinor && leftOf(bundle) === box.id);
    const others = leaving.map((bundle) => ({
      other: bundle.waypoints[0]?.y ?? rowCentre(boxOf, bundle) ?? centre(rightOf(bundle)),
      threads: bundle.threads,
    }));
    portsAlong(others, centre(box.id), box.height - 8).forEach((y, index) => {
      const bundle = leaving[index];
      if (bundle) bundle.ends.fromY = y;
    });
    const arriving = bundles.filter((bundle) => !bundle.isMinor && rightOf(bundle) === box.id);
    for (const version of new Set(arriving.map((bundle) => bundle.version))) {
      const same = arriving.filter((bundle) => bundle.version === version);
      const [first] = same;
      const row = first && rowCentre(boxOf, first);
      const places = same.map((bundle) => ({
        other: bundle.waypoints.at(-1)?.y ?? centre(leftOf(bundle)),
        threads: bundle.threads,
      }));
      portsAlong(places, row ?? centre(box.id), row === undefined ? box.height - 8 : VERSION_HEIGHT - 6).forEach(
        (y, index) => {
          const bundle = same[index];
          if (bundle) bundle.ends.toY = y;
        },
      );
    }
  }
}

/** Vertical offsets below this many pixels are straightened, because they look like rendering errors. */
const STEP_MIN = 8;

function straighten({ ends, waypoints }: DrawnBundle): void {
  const isNear = (a: number, b: number) => Math.abs(a - b) < STEP_MIN;
  let y = ends.toY;
  for (const waypoint of [...waypoints].reverse()) {
    if (isNear(waypoint.y, y)) waypoint.y = y;
    y = waypoint.y;
  }
  if (!isNear(ends.fromY, y)) return;
  // Move both ends to the midpoint. Both boxes are tall enough for this shift.
  if (waypoints.length === 0) ends.toY = y = (ends.fromY + y) / 2;
  ends.fromY = y;
}

/** Returns the vertical centre of the called version's row in the target box. */
function rowCentre(boxOf: ReadonlyMap<string, DrawnBox>, bundle: DrawnBundle): number | undefined {
  const box = boxOf.get(bundle.target);
  const row = box?.versions.findIndex((version) => version.name === bundle.version) ?? -1;
  return box && row >= 0 ? box.y + HEAD_HEIGHT + VERSION_HEIGHT * (row + 0.5) : undefined;
}

/** Returns the ends of the drawn lines, which stop short of the arrowhead or at the bar of a refused call. */
export function drawnEnds(bundle: DrawnBundle, isDetailed: boolean): BundleEnds {
  const { ends } = bundle;
  const start = bundle.waypoints.at(-1)?.right ?? ends.fromX;
  if (bundle.isRefused)
    return { ...ends, toX: Math.max(ends.toX - (isDetailed ? REFUSED_GAP : NAME_REFUSED_GAP), (start + ends.toX) / 2) };
  if (bundle.isBackward) return { ...ends, fromX: ends.fromX + HEAD };
  return isDetailed ? { ...ends, toX: ends.toX - HEAD } : ends;
}
