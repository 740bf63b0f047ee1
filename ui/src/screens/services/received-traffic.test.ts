import assert from "node:assert/strict";
import test from "node:test";

import type { CallRow } from "../../data/calls";
import type { StepCounts } from "../../data/observations";
import { receivedTraffic, troubleOf } from "./received-traffic";

const row = (source: string, destination: string, more: Partial<CallRow> = {}): CallRow => ({
  key: `${source} ${destination}`,
  source,
  destination,
  subset: "",
  perSecond: 2,
  failed: 0,
  refused: 0,
  clientErrors: 0,
  isTcp: false,
  statuses: {},
  p95: 2,
  ...more,
});

test("received traffic sums all callers and reports the worst call", () => {
  const rows = [
    row("web", "stock", { failed: 0.2 }),
    row("api", "stock", { refused: 1, perSecond: 0.5 }),
    row("web", "api", { failed: 0.005 }),
  ];
  const series = new Map<string, readonly StepCounts[]>([
    [
      "web stock",
      [
        [4, 1, 0],
        [5, 0, 0],
      ],
    ],
    [
      "api stock",
      [
        [1, 0, 1],
        [1, 0, 1],
      ],
    ],
  ]);
  const received = receivedTraffic(rows, series);
  const stock = received.get("stock");
  assert.equal(stock?.perSecond, 2.5);
  assert.equal(stock.worst.source, "api");
  assert.deepEqual(stock.series, [
    [5, 1, 1],
    [6, 0, 1],
  ]);
  // A failure rate below 1 % is considered normal.
  assert.equal(troubleOf(received.get("api")), 0);
  assert.equal(troubleOf(undefined), 0);
});
