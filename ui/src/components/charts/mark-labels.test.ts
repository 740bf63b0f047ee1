import assert from "node:assert/strict";
import test from "node:test";

import { labelSides } from "./mark-labels";

test("labels do not overlap, and later marks take priority", () => {
  const marks = [
    { x: 100, width: 150 },
    { x: 300, width: 100 },
  ];
  assert.deepEqual(labelSides(marks, 600), ["after", "after"]);
  assert.deepEqual(labelSides(marks, 350), [undefined, "before"]);
  assert.deepEqual(labelSides([{ x: 50, width: 40 }, ...marks], 350), ["after", undefined, "before"]);
  assert.deepEqual(labelSides([{ x: 250, width: 10 }, ...marks.slice(1)], 350), ["after", undefined]);
  assert.deepEqual(labelSides(marks, 0), [undefined, undefined]);
});
