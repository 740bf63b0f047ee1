import assert from "node:assert/strict";
import test from "node:test";

import { stripShapes, unknownRuns } from "./strip-shapes";

test("bars are scaled to the peak rate, with failures at the bottom", () => {
  const { peak, paths } = stripShapes(
    [
      [600, 300, 0],
      [0, 0, 0],
      [300, 1, 0],
    ],
    300,
    300,
  );
  assert.equal(peak, 2);
  assert.equal(paths.failed, "M0.15 1.00v-0.50h.7v0.50z");
  assert.equal(paths.served, "M0.15 0.50v-0.50h.7v0.50zM2.15 1.00v-0.50h.7v0.50z");
});

test("unfinished step is drawn at its rate so far", () => {
  assert.match(
    stripShapes(
      [
        [600, 0, 0],
        [60, 0, 0],
      ],
      300,
      30,
    ).paths.served,
    /M1.15 1.00v-1.00/,
  );
});

test("consecutive steps without data form one range", () => {
  assert.deepEqual(unknownRuns([false, false, true, false]), [
    { from: 0, until: 2 },
    { from: 3, until: 4 },
  ]);
  assert.deepEqual(unknownRuns(undefined), []);
});
