import assert from "node:assert/strict";
import test from "node:test";

import type { CallRow } from "../data/calls";
import { boxTexts } from "./box-texts";
import { drawGraph, newMemory, type GraphDrawing } from "./drawing";
import { placeLabels, type PlacedLabel, type Rectangle } from "./labels";
import { graphModel } from "./model";

/** Returns a deterministic generator of pseudo-random numbers from 0 to 1. */
function generator(seed: number): () => number {
  let state = Math.imul(seed, 0x9e3779b1);
  return () => (state = (Math.imul(state, 1_664_525) + 1_013_904_223) >>> 0) / 2 ** 32;
}

/**
 * Generates a call graph with short and long names, versions, and cycles. Each call fails or is refused with a
 * probability of about `trouble`.
 */
function generatedCalls(services: number, seed: number, trouble = 0.2): CallRow[] {
  const random = generator(seed);
  const below = (limit: number) => Math.floor(random() * limit);
  const names = Array.from(
    { length: services },
    (_, index) => `${["db", "shop-cart", "pay", "user-notification-preferences"][below(4)]!}-${index}`,
  );
  const subsets = names.map(() => [[""], [""], ["v1", "v2"], ["not-v2", "v2", "release-candidate-2031"]][below(4)]!);
  const rows = new Map<string, CallRow>();
  for (let target = 1; target < services; target++) {
    for (let callers = 1 + below(3); callers > 0; callers--) {
      const [source, destination] = [names[random() < 0.05 ? below(services) : below(target)]!, names[target]!];
      const refused = random() < trouble / 2 ? 1 : 0;
      for (const subset of refused > 0 ? [""] : subsets[target]!) {
        const key = `${source} ${destination} ${subset}`;
        const failed = refused === 0 && random() < trouble / 2 ? Math.min(1, 0.01 + random() * 1.2) : 0;
        rows.set(key, {
          key,
          source,
          destination,
          subset,
          perSecond: 10 ** (random() * 5 - 1),
          failed,
          refused,
          clientErrors: 0,
          isTcp: false,
          statuses: {},
          p95: 10 ** (random() * 4),
        });
      }
    }
  }
  return [...rows.values()];
}

const covers = (a: Rectangle, b: Rectangle) =>
  Math.min(a.x + a.width, b.x + b.width) > Math.max(a.x, b.x) &&
  Math.min(a.y + a.height, b.y + b.height) > Math.max(a.y, b.y);
const troubled = ({ bundles }: GraphDrawing) => bundles.filter((bundle) => bundle.isFailing || bundle.isRefused);

function assertApart(parts: readonly (Rectangle & { text: string })[], where: string): void {
  parts.forEach((part, index) => {
    const other = parts.slice(index + 1).find((other) => covers(part, other));
    assert.equal(other, undefined, `${where}: "${part.text}" and "${other?.text ?? ""}" cover each other`);
  });
}

function assertReadable(drawing: GraphDrawing, labels: readonly PlacedLabel[], where: string): void {
  assertApart([...labels, ...drawing.boxes.map((box) => ({ ...box, text: `box ${box.id}` }))], where);
  for (const label of labels)
    assert.ok(label.x >= 0 && label.x + label.width <= drawing.width, `${where}: "${label.text}" is outside`);
}

test("labels never overlap and every problem is labelled, for 3 to 50 services", () => {
  const rates = { wanted: 0, shown: 0 };
  for (let services = 3; services <= 50; services++) {
    for (const [round, width] of [700, 900, 1_200, 1_700].entries()) {
      const seed = services * 10 + round;
      const where = `${services} services, seed ${seed}`;
      const drawing = drawGraph(graphModel(generatedCalls(services, seed), []), width, newMemory());
      const labels = placeLabels(drawing);
      assertReadable(drawing, labels, where);
      for (const { key } of troubled(drawing))
        assert.ok(
          labels.some((label) => label.key === key && label.state === "bad"),
          `${where}: ${key} has no label`,
        );
      if (drawing.isDetailed)
        Object.assign(rates, { wanted: rates.wanted + drawing.bundles.length, shown: rates.shown + labels.length });
      for (const box of drawing.boxes) {
        const texts = boxTexts(box, drawing.isDetailed).map((text) => ({ ...text, y: text.y - 12, height: 15 }));
        assertApart(texts, `${where}, in ${box.id}`);
        for (const { text, x, width } of texts)
          assert.ok(x > 0 && x + width < box.width, `${where}: "${text}" is wider than its box`);
      }
      for (const { id } of drawing.boxes.slice(0, 3)) {
        assertReadable(
          drawing,
          placeLabels(
            drawing,
            drawing.bundles.filter(({ source, target }) => source === id || target === id),
          ),
          `${where}, pointing at ${id}`,
        );
      }
    }
  }
  assert.ok(
    rates.shown > 0.9 * rates.wanted,
    `between cards, only ${rates.shown} of ${rates.wanted} calls have a label`,
  );
});

test("failing calls are visible without scrolling in a graph of 300 services", () => {
  for (let seed = 1; seed <= 10; seed++) {
    const drawing = drawGraph(graphModel(generatedCalls(300, seed, 0.008), []), 1_200, newMemory());
    const labels = placeLabels(drawing);
    assertReadable(drawing, labels, `seed ${seed}`);
    assert.ok(troubled(drawing).length > 0);
    for (const { key, source, target } of troubled(drawing)) {
      const parts = [
        labels.find((label) => label.key === key),
        ...drawing.boxes.filter(({ id }) => id === source || id === target),
      ];
      for (const part of parts)
        assert.ok(
          part && part.x + part.width <= 1_201 && part.y + part.height <= 600,
          `seed ${seed}: ${key} is not in view`,
        );
    }
  }
});
