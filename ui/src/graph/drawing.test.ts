import assert from "node:assert/strict";
import test from "node:test";

import type { CallRow } from "../data/calls";
import type { ServiceSummary } from "../data/catalog";
import { drawGraph, newMemory } from "./drawing";
import { placeLabels } from "./labels";
import { graphModel } from "./model";

const call = (source: string, destination: string, more: Partial<CallRow> = {}): CallRow => ({
  key: `${source} ${destination}`,
  source,
  destination,
  subset: "",
  perSecond: 1,
  failed: 0,
  refused: 0,
  clientErrors: 0,
  isTcp: false,
  statuses: {},
  p95: 2,
  ...more,
});
const draw = (rows: CallRow[], max?: number) => drawGraph(graphModel(rows, [], max ? { max } : {}), 1_200, newMemory());

test("small graphs label every call, and large graphs label only problems", () => {
  const failing = call("a", "b", { failed: 0.05 });
  const texts = (...args: Parameters<typeof placeLabels>) => placeLabels(...args).map(({ text }) => text);
  assert.deepEqual(texts(draw([failing, call("b", "c"), call("a", "c", { refused: 1 })])).sort(), [
    "1/s",
    "100 % refused",
    "5 % fail",
  ]);
  const many = draw([failing, ...Array.from({ length: 20 }, (_, index) => call(`c${index}`, "b"))]);
  assert.deepEqual(texts(many), ["5 % fail"]);
  assert.deepEqual(texts(many, many.bundles.slice(-1)), ["1/s, 5 % fail"]);
});

test("service that calls only collapsed services is placed below the layers", () => {
  const rows = [
    call("a-1", "a-2", { failed: 1 }),
    call("z-0", "z-1", { perSecond: 9 }),
    ...Array.from({ length: 60 }, (_, index) => call("z-0", `z-${index + 1}`, { perSecond: 1 / (index + 1) })),
  ];
  const { boxes } = draw(rows, 4);
  const bottomOf = (id: string) => boxes.find((box) => box.id === id)!.y;
  assert.ok(boxes.some((box) => box.id === "group:z"));
  assert.ok(bottomOf("z-0") > bottomOf("a-1"), JSON.stringify(boxes.map(({ id, y }) => [id, y])));
});

test("outside clients and gateways get boxes, but unforwarded requests do not", () => {
  const { boxes } = graphModel(
    [call("(clients)", "edge"), call("edge", "(nobody)")],
    [{ Name: "edge", Kind: "api-gateway" } as ServiceSummary],
  );
  assert.deepEqual(
    boxes.map(({ title, gateway }) => [title, gateway]),
    [
      ["outside clients", ""],
      ["edge", "API gateway"],
    ],
  );
});

test("stopped calls, explicit denies and 4xx are not labelled as failures", () => {
  const rows = [
    call("a", "b", { clientErrors: 1 }),
    call("a", "c", { perSecond: 0, stopped: { atMillis: 1, perSecond: 1 } }),
    call("a", "d", { refused: 1, isIntended: true }),
  ];
  assert.deepEqual(
    placeLabels(draw(rows)).map(({ text, state }) => [text, state]),
    [
      ["100 % 4xx", "client-errors"],
      ["denied", "denied"],
      ["stopped", "stopped"],
    ],
  );
});

test("box combines the instances that exceed its rows", () => {
  const rows = Array.from({ length: 30 }, (_, index) => call("a", "b", { subset: `b-${index}` }));
  const { boxes, bundles } = graphModel(rows, []);
  assert.deepEqual([boxes[1]?.versions.length, boxes[1]?.versions.at(-1)?.name], [9, "others"]);
  assert.equal(bundles.at(-1)?.perSecond, 22);
});
