import assert from "node:assert/strict";
import test from "node:test";

import { axisTicks, linePath, timeTicks } from "./chart-scale";

test("axis ticks are round values that cover the data", () => {
  assert.deepEqual([0, 0.27, 5.2, 100, 1_300].map(axisTicks), [
    [0, 1],
    [0, 0.1, 0.2, 0.3],
    [0, 2, 4, 6],
    [0, 25, 50, 75, 100],
    [0, 500, 1_000, 1_500],
  ]);
  assert.deepEqual(timeTicks(10_000, 910_000), [300_000, 600_000, 900_000]);
});

test("time ticks of a long range are round in the local time zone", () => {
  const hour = 3_600_000;
  const ticks = timeTicks(0, 24 * hour + 900_000, 5.5 * hour);
  assert.deepEqual(
    ticks.map((millis) => millis / hour),
    [0.5, 6.5, 12.5, 18.5],
  );
});

test("line path has a gap at each null value", () => {
  assert.equal(linePath([1, 2, null, 3], Number, Number), "M0.0 1.0h0.1L1.0 2.0M3.0 3.0h0.1");
});
