/**
 * Layered layout of a directed graph, with callers on the left and called services on the right.
 *
 * 1. Edges that close a cycle are marked as backward. Each node's layer is the length of the longest forward path
 *    to it, or a later layer if that shortens edges.
 * 2. A long edge gets a waypoint in each layer that it crosses.
 * 3. Each layer is sorted by the mean position of its nodes' neighbours, which reduces crossings.
 * 4. Nodes move as close to their neighbours as that order and their sizes allow.
 *
 * The layout is deterministic. If the positions of a previous layout are given, existing nodes keep their order.
 */

export interface LayoutNode {
  id: string;
  width: number;
  height: number;
}

export interface LayoutEdge {
  source: string;
  target: string;
  /** Edges with a higher weight are drawn straighter. Defaults to 1. */
  weight?: number;
}

export interface NodePosition {
  layer: number;
  /** Position of the top left corner. */
  x: number;
  y: number;
}

/** The segment on which a long edge crosses a layer, from `left` to `right`. */
export interface Waypoint {
  left: number;
  right: number;
  y: number;
}

export interface EdgeRoute {
  /** Whether the target is to the left of the source. */
  isBackward: boolean;
  /** Waypoints ordered from left to right, even for backward edges. */
  waypoints: Waypoint[];
}

export interface GraphLayout {
  nodes: Map<string, NodePosition>;
  /** One route per edge, in input order. */
  routes: EdgeRoute[];
  width: number;
  height: number;
}

interface LayoutOptions {
  /** Width to fill. The result is wider if the layers do not fit. */
  width: number;
  /** Minimum space between layers (`gapX`) and between the nodes of a layer (`gapY`). */
  gapX: number;
  gapY: number;
  /** Vertical centre of each node in the previous layout. */
  previous?: ReadonlyMap<string, number>;
}

const ORDER_SWEEPS = 12;
const MOVE_SWEEPS = 8;
/** Maximum space between layers. */
const GAP_X_MAX = 360;
const WAYPOINT_HEIGHT = 14;

/** A connected item in an adjacent layer, with the weight of the connecting edge. */
interface ItemNeighbour {
  item: LayerItem;
  weight: number;
}

/** A node or a waypoint, with its neighbours in the adjacent layers. */
interface LayerItem {
  layer: number;
  height: number;
  /** The item's index within its layer during ordering, and its vertical centre after `placeVertically`. */
  y: number;
  left: ItemNeighbour[];
  right: ItemNeighbour[];
  isWaypoint: boolean;
}

export function layOut(
  nodes: readonly LayoutNode[],
  edges: readonly LayoutEdge[],
  options: LayoutOptions,
): GraphLayout {
  const indexOf = new Map(nodes.map((node, index) => [node.id, index]));
  const pairs = edges.map((edge) => [indexOf.get(edge.source) ?? 0, indexOf.get(edge.target) ?? 0] as const);
  const { layerOf, isBackward } = assignLayers(nodes.length, pairs);
  const items = nodes.map((node, index): LayerItem => ({
    layer: layerOf[index] ?? 0,
    height: node.height,
    y: 0,
    left: [],
    right: [],
    isWaypoint: false,
  }));
  const layers: LayerItem[][] = Array.from({ length: Math.max(0, ...layerOf) + 1 }, () => []);
  for (const item of items) layers[item.layer]?.push(item);

  const passed = pairs.map(([source, target], index) => {
    const [from, to] = isBackward[index] ? [items[target], items[source]] : [items[source], items[target]];
    return from && to && from !== to ? connect(from, to, edges[index]?.weight ?? 1, layers) : [];
  });
  const known = options.previous;
  if (known && nodes.some((node) => known.has(node.id))) orderAsBefore(layers, items, nodes, known);
  else orderByNeighbours(layers);
  placeVertically(layers, options.gapY);

  const columns = placeHorizontally(nodes, layerOf, layers.length, options);
  const top = items.length === 0 ? 0 : Math.min(...layers.flat().map((item) => item.y - item.height / 2));
  const positions = nodes.map((node, index): [string, NodePosition] => {
    const { layer, y } = items[index] ?? { layer: 0, y: 0 };
    return [node.id, { layer, x: columns[layer]?.left ?? 0, y: y - node.height / 2 - top }];
  });
  const waypoint = (item: LayerItem): Waypoint => ({ left: 0, right: 0, ...columns[item.layer], y: item.y - top });
  return {
    nodes: new Map(positions),
    routes: passed.map((way, index) => ({ isBackward: isBackward[index] ?? false, waypoints: way.map(waypoint) })),
    width: columns.at(-1)?.right ?? 0,
    height: Math.max(top, ...layers.flat().map((item) => item.y + item.height / 2)) - top,
  };
}

/** Assigns each node a layer by its longest incoming path, ignoring edges that close a cycle. */
function assignLayers(
  count: number,
  pairs: readonly (readonly [number, number])[],
): { layerOf: number[]; isBackward: boolean[] } {
  const outgoing: number[][] = Array.from({ length: count }, () => []);
  const incoming = new Uint32Array(count);
  pairs.forEach(([source, target], edge) => {
    outgoing[source]?.push(edge);
    incoming[target] = (incoming[target] ?? 0) + 1;
  });
  const isBackward = pairs.map(([source, target]) => source === target);
  const state = new Uint8Array(count);
  const finished: number[] = [];
  // Search depth-first, starting at the nodes with the fewest callers. The search is iterative because chains can
  // be long.
  const roots = Array.from({ length: count }, (_, index) => index).sort(
    (a, b) => (incoming[a] ?? 0) - (incoming[b] ?? 0) || a - b,
  );
  for (const root of roots) {
    if (state[root] !== 0) continue;
    state[root] = 1;
    const stack = [{ node: root, next: 0 }];
    for (let top = stack.at(-1); top; top = stack.at(-1)) {
      const edge = outgoing[top.node]?.[top.next++];
      const target = edge === undefined ? undefined : pairs[edge]?.[1];
      if (edge === undefined || target === undefined) {
        state[top.node] = 2;
        finished.push(top.node);
        stack.pop();
      } else if (state[target] === 1) isBackward[edge] = true;
      else if (state[target] === 0) {
        state[target] = 1;
        stack.push({ node: target, next: 0 });
      }
    }
  }
  const layerOf = new Array<number>(count).fill(0);
  const targets = outgoing.map((edges) =>
    edges.filter((edge) => !isBackward[edge]).map((edge) => pairs[edge]?.[1] ?? 0),
  );
  for (const node of [...finished].reverse()) {
    for (const target of targets[node] ?? [])
      layerOf[target] = Math.max(layerOf[target] ?? 0, (layerOf[node] ?? 0) + 1);
  }
  // Move each node with more outgoing than incoming edges to the right. This shortens edges and balances the
  // layers.
  const sources = new Uint32Array(count);
  for (const target of targets.flat()) sources[target] = (sources[target] ?? 0) + 1;
  for (const node of finished) {
    const next = targets[node] ?? [];
    if (next.length > (sources[node] ?? 0)) layerOf[node] = Math.min(...next.map((target) => layerOf[target] ?? 0)) - 1;
  }
  return { layerOf, isBackward };
}

/** Connects two items with a waypoint in each layer between them, and returns the waypoints. */
function connect(from: LayerItem, to: LayerItem, weight: number, layers: LayerItem[][]): LayerItem[] {
  const waypoints: LayerItem[] = [];
  let last = from;
  for (let layer = from.layer + 1; layer <= to.layer; layer++) {
    const next =
      layer === to.layer ? to : { layer, height: WAYPOINT_HEIGHT, y: 0, left: [], right: [], isWaypoint: true };
    if (next !== to) {
      waypoints.push(next);
      layers[layer]?.push(next);
    }
    last.right.push({ item: next, weight });
    next.left.push({ item: last, weight });
    last = next;
  }
  return waypoints;
}

const mean = (neighbours: readonly ItemNeighbour[]) =>
  neighbours.reduce((sum, { item }) => sum + item.y, 0) / neighbours.length;

/** Returns the mean position of the neighbours, weighted by the square of each edge's weight. */
function heavyMean(neighbours: readonly ItemNeighbour[]): number {
  const weights = neighbours.reduce((sum, { weight }) => sum + weight ** 2, 0);
  return neighbours.reduce((sum, { item, weight }) => sum + item.y * weight ** 2, 0) / weights;
}

const number = (layer: LayerItem[]) => layer.forEach((item, index) => (item.y = index));

/**
 * Sorts each layer by the mean position of its neighbours in alternating sweeps, and keeps the order with the
 * fewest crossings.
 */
function orderByNeighbours(layers: LayerItem[][]): void {
  layers.forEach(number);
  let best = { crossings: Infinity, order: layers.map((layer) => [...layer]) };
  for (let sweep = 0; sweep < ORDER_SWEEPS && best.crossings > 0; sweep++) {
    const side = sweep % 2 === 0 ? "left" : "right";
    for (const layer of side === "left" ? layers : [...layers].reverse()) {
      const wanted = new Map(layer.map((item) => [item, item[side].length > 0 ? mean(item[side]) : item.y]));
      layer.sort((a, b) => (wanted.get(a) ?? 0) - (wanted.get(b) ?? 0) || a.y - b.y);
      number(layer);
    }
    const crossings = layers.reduce((sum, layer) => sum + countCrossings(layer), 0);
    if (crossings < best.crossings) best = { crossings, order: layers.map((layer) => [...layer]) };
  }
  best.order.forEach((layer, index) => {
    layers[index] = layer;
    number(layer);
  });
}

/**
 * Counts the edge crossings between a layer and the next. Two edges cross if their order differs between the two
 * layers.
 */
function countCrossings(layer: readonly LayerItem[]): number {
  const ends = layer.flatMap((item) => item.right.map((next) => next.item.y).sort((a, b) => a - b));
  // Use a Fenwick tree to count the earlier edges that end further down.
  const tree = new Uint32Array(Math.max(0, ...ends) + 2);
  let crossings = 0;
  ends.forEach((end, seen) => {
    let above = 0;
    for (let i = end + 1; i > 0; i -= i & -i) above += tree[i] ?? 0;
    crossings += seen - above;
    for (let i = end + 1; i < tree.length; i += i & -i) tree[i] = (tree[i] ?? 0) + 1;
  });
  return crossings;
}

/** Keeps existing nodes in their previous order, and inserts new nodes next to their neighbours. */
function orderAsBefore(
  layers: LayerItem[][],
  items: readonly LayerItem[],
  nodes: readonly LayoutNode[],
  previous: ReadonlyMap<string, number>,
): void {
  const placed = new Set<LayerItem>();
  items.forEach((item, index) => {
    const y = previous.get(nodes[index]?.id ?? "");
    if (y === undefined) return;
    item.y = y;
    placed.add(item);
  });
  for (const layer of layers) {
    for (const item of layer) {
      if (placed.has(item)) continue;
      const beside = [...item.left, ...item.right].filter((other) => placed.has(other.item));
      item.y = beside.length > 0 ? mean(beside) : Number.MAX_SAFE_INTEGER;
      placed.add(item);
    }
    layer.sort((a, b) => a.y - b.y);
  }
  layers.forEach(number);
}

/** Moves items towards their neighbours without changing the order. */
function placeVertically(layers: readonly LayerItem[][], gap: number): void {
  for (const layer of layers) {
    const height = layer.reduce((sum, item) => sum + item.height + gap, -gap);
    let y = -height / 2;
    for (const item of layer) {
      item.y = y + item.height / 2;
      y += item.height + gap;
    }
  }
  for (let sweep = 0; sweep < MOVE_SWEEPS; sweep++) {
    const side = sweep % 2 === 0 ? "left" : "right";
    for (const layer of side === "left" ? layers : [...layers].reverse()) {
      moveInOrder(
        layer,
        layer.map((item) => (item[side].length > 0 ? heavyMean(item[side]) : item.y)),
        gap,
      );
    }
  }
}

/**
 * Moves items as close to their `wanted` positions as their order and spacing allow, minimizing the squared error.
 * This is isotonic regression with the pool adjacent violators algorithm.
 */
function moveInOrder(layer: readonly LayerItem[], wanted: readonly number[], gap: number): void {
  let offset = 0;
  const offsets = layer.map((item, index) => {
    const previous = layer[index - 1];
    if (previous)
      offset += (previous.height + item.height) / 2 + (previous.isWaypoint && item.isWaypoint ? gap / 3 : gap);
    return offset;
  });
  const blocks: { sum: number; weight: number; count: number }[] = [];
  layer.forEach((item, index) => {
    // Weight waypoints higher, because straight long edges matter more than centred nodes.
    const weight = item.isWaypoint ? 3 : 1;
    let block = { sum: weight * ((wanted[index] ?? 0) - (offsets[index] ?? 0)), weight, count: 1 };
    for (let last = blocks.at(-1); last && last.sum / last.weight >= block.sum / block.weight; last = blocks.at(-1)) {
      block = { sum: last.sum + block.sum, weight: last.weight + block.weight, count: last.count + block.count };
      blocks.pop();
    }
    blocks.push(block);
  });
  const positions = blocks.flatMap((block) => new Array<number>(block.count).fill(block.sum / block.weight));
  layer.forEach((item, index) => (item.y = (positions[index] ?? 0) + (offsets[index] ?? 0)));
}

/** Gives each layer the width of its widest node, and distributes the remaining width among the gaps. */
function placeHorizontally(
  nodes: readonly LayoutNode[],
  layerOf: readonly number[],
  count: number,
  { width, gapX }: LayoutOptions,
) {
  const widths = new Array<number>(count).fill(0);
  nodes.forEach((node, index) => {
    const layer = layerOf[index] ?? 0;
    widths[layer] = Math.max(widths[layer] ?? 0, node.width);
  });
  const free = width - widths.reduce((sum, own) => sum + own, 0);
  const gap = Math.max(gapX, Math.min(GAP_X_MAX, free / Math.max(1, count - 1)));
  let left = 0;
  return widths.map((own) => {
    const column = { left, right: left + own };
    left = column.right + gap;
    return column;
  });
}
