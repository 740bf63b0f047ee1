import assert from "node:assert/strict";
import test from "node:test";

import { versionsOfPart, type EntryVersion } from "./entry-versions";

/** Builds the versions of an entry that was created at index 1 from the values of its part, newest first. */
function partHistory(parts: Record<number, string | null>, createIndex?: number) {
  const versions = Object.entries(parts)
    .reverse()
    .map(([index, Part]): EntryVersion => ({
      ModifyIndex: Number(index),
      Who: `author ${index}`,
      Deleted: Part === null,
      Entry: Part === null ? null : { Kind: "k", Name: "n", CreateIndex: 1, Part },
    }));
  return versionsOfPart(versions, ({ Entry }) => (Entry?.Part as string | undefined) ?? "", createIndex).map(
    ({ ModifyIndex, Who, Deleted }) => [ModifyIndex, Who, Deleted],
  );
}

test("history of a part lists only the writes that changed it", () => {
  assert.deepEqual(partHistory({ 1: "", 2: "allow", 3: "allow", 4: "deny", 5: "", 6: null }), [
    [5, "author 5", true],
    [4, "author 4", false],
    [2, "author 2", false],
  ]);
  assert.deepEqual(partHistory({ 1: "", 2: null }), []);
});

test("oldest stored version names an author only if it created the entry", () => {
  assert.deepEqual(partHistory({ 1: "allow", 2: "allow" }), [[1, "author 1", false]]);
  assert.deepEqual(partHistory({ 8: "allow", 9: "allow" }), [[8, undefined, false]]);
  assert.deepEqual(partHistory({ 8: "allow", 9: "allow" }, 8), [[8, "author 8", false]]);
});
