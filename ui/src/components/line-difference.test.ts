import assert from "node:assert/strict";
import test from "node:test";

import { lineDifference, withoutDistantLines } from "./line-difference";

const show = (before: string, after: string) =>
  lineDifference(before, after).map(({ kind, text }) => ({ same: " ", removed: "-", added: "+" })[kind] + text);

test("diff marks lines as removed, added or unchanged", () => {
  assert.deepEqual(show("a\nb\nc\n", "a\nx\nc\nd\n"), [" a", "-b", "+x", " c", "+d"]);
  assert.deepEqual(show("", "a"), ["+a"]);
  assert.deepEqual(show("a\na\nb", "a\nb"), [" a", "-a", " b"]);
  assert.deepEqual(show("same", "same"), [" same"]);
});

test("both input texts can be reconstructed from the diff", () => {
  const [before, after] = ["1 2 3 4 5 6 7", "2 3 9 4 7 8 1"].map((text) => text.split(" "));
  const lines = lineDifference(before!.join("\n"), after!.join("\n"));
  const without = (kind: string) => lines.filter((line) => line.kind !== kind).map((line) => line.text);
  assert.deepEqual(without("added"), before);
  assert.deepEqual(without("removed"), after);
});

test("each run of unchanged lines outside the context collapses to one marker", () => {
  const text = Array.from({ length: 40 }, (_, index) => `line ${index}`);
  const lines = withoutDistantLines(lineDifference(text.join("\n"), text.with(20, "new").join("\n")));
  assert.equal(lines.filter((line) => line === undefined).length, 2);
  assert.equal(lines.filter((line) => line?.kind === "same").length, 6);
});
