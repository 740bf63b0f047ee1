import assert from "node:assert/strict";
import test from "node:test";

import { layOut, type GraphLayout, type LayoutEdge, type LayoutNode } from "./layout";

const OPTIONS = { width: 1_200, gapX: 60, gapY: 20 };
const box = (id: string): LayoutNode => ({ id, width: 130, height: 27 });

/** Generates a realistic mesh with six tiers. Most calls go to the next tier, and a few go back to the first. */
function mesh(services: number): { nodes: LayoutNode[]; edges: LayoutEdge[] } {
  let seed = 11;
  const random = (max: number) => (seed = (seed * 48_271) % 2_147_483_647) % max;
  const tier = (index: number) => Math.floor((index * 6) / services);
  const edges: LayoutEdge[] = [];
  for (let index = 0; index < services; index++) {
    for (let call = 0; call < 2; call++) {
      const isBack = random(40) === 0;
      const first = isBack ? 0 : Math.ceil(((tier(index) + 1) * services) / 6);
      const target = first + random(Math.ceil(services / 6));
      if (target < services && target !== index) edges.push({ source: `s${index}`, target: `s${target}` });
    }
  }
  return { nodes: Array.from({ length: services }, (_, index) => box(`s${index}`)), edges };
}

function assertNoOverlap(layout: GraphLayout, nodes: readonly LayoutNode[]): void {
  const placed = [...layout.nodes];
  for (const number of new Set(placed.map(([, position]) => position.layer))) {
    const layer = placed.filter(([, position]) => position.layer === number);
    const sorted = layer
      .map(([id, { y }]) => ({ y, height: nodes.find((node) => node.id === id)!.height }))
      .sort((a, b) => a.y - b.y);
    sorted.forEach((node, index) =>
      assert.ok(index === 0 || node.y >= sorted[index - 1]!.y + sorted[index - 1]!.height + 19.9),
    );
  }
}

for (const services of [5, 50, 500]) {
  test(`${services} services are laid out left to right, deterministically and without overlap`, () => {
    const { nodes, edges } = mesh(services);
    const start = performance.now();
    const layout = layOut(nodes, edges, OPTIONS);
    const took = performance.now() - start;
    assertNoOverlap(layout, nodes);
    edges.forEach((edge, index) => {
      const [source, target] = [layout.nodes.get(edge.source)!, layout.nodes.get(edge.target)!];
      assert.equal(target.layer < source.layer, layout.routes[index]!.isBackward, `${edge.source} ${edge.target}`);
      assert.equal(layout.routes[index]!.waypoints.length, Math.abs(target.layer - source.layer) - 1);
    });
    assert.deepEqual(layOut(nodes, edges, OPTIONS), layout);
    // The limit is generous, because machine speeds vary.
    assert.ok(took < 2_000, `${took} ms`);
  });
}

test("chain of nodes is laid out straight and fills the width", () => {
  const layout = layOut(
    ["a", "b", "c"].map(box),
    [
      { source: "a", target: "b" },
      { source: "b", target: "c" },
    ],
    { ...OPTIONS, width: 600 },
  );
  assert.deepEqual(
    [...layout.nodes.values()],
    [
      { layer: 0, x: 0, y: 0 },
      { layer: 1, x: 235, y: 0 },
      { layer: 2, x: 470, y: 0 },
    ],
  );
});

test("edge that closes a cycle is routed backwards", () => {
  const edges = [
    { source: "a", target: "b" },
    { source: "b", target: "c" },
    { source: "c", target: "a" },
  ];
  const { routes } = layOut(["a", "b", "c"].map(box), edges, OPTIONS);
  assert.deepEqual(
    routes.map((route) => route.isBackward),
    [false, false, true],
  );
  assert.equal(routes[2]?.waypoints.length, 1);
});

test("existing nodes keep their order when a node is added", () => {
  const { nodes, edges } = mesh(50);
  const before = layOut(nodes, edges, OPTIONS);
  const previous = new Map([...before.nodes].map(([id, position]) => [id, position.y + 13.5]));
  const after = layOut([...nodes, box("new")], [...edges, { source: "s0", target: "new" }], { ...OPTIONS, previous });
  for (const [id, position] of before.nodes) {
    for (const [other, below] of before.nodes) {
      if (position.layer !== below.layer || position.y >= below.y) continue;
      assert.ok(after.nodes.get(id)!.y < after.nodes.get(other)!.y, `${id} ${other}`);
    }
  }
});

test("empty graph has an empty layout", () => {
  assert.deepEqual(layOut([], [], OPTIONS).nodes.size, 0);
});
