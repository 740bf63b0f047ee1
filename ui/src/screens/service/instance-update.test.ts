import assert from "node:assert/strict";
import test from "node:test";

import { editableValues, fieldsOf, updateBetween, valuesOf, withUpdate, type InstanceValues } from "./instance-update";

const before: InstanceValues = {
  Tags: ["v1", "a,b"],
  Meta: { version: "1", owner: "x" },
  Weights: { Passing: 1, Warning: 1 },
};

test("update contains only what was edited", () => {
  assert.deepEqual(updateBetween(before, before), {});
  const after = { Tags: ["a,b", "v2", "v2"], Meta: { version: "2", note: "" }, Weights: { Passing: 1, Warning: 0 } };
  assert.deepEqual(updateBetween(before, after), {
    AddTags: ["v2"],
    RemoveTags: ["v1"],
    SetMeta: { version: "2", note: "" },
    RemoveMeta: ["owner"],
    Weights: { Warning: 0 },
  });
});

test("edits are applied on top of a concurrent change", () => {
  const theirs = { Tags: ["v1", "blue"], Meta: { version: "1", owner: "y" }, Weights: { Passing: 9, Warning: 1 } };
  assert.deepEqual(
    withUpdate(theirs, { AddTags: ["v2"], RemoveTags: ["v1"], RemoveMeta: ["version"], Weights: { Warning: 0 } }),
    {
      Tags: ["blue", "v2"],
      Meta: { owner: "y" },
      Weights: { Passing: 9, Warning: 0 },
    },
  );
});

test("tags of tag checks are not editable", () => {
  const TagChecks = [{ Tag: "v1", Type: "http", Interval: "1s", Status: "passing", Output: "" }];
  assert.deepEqual(
    editableValues({ ...before, ContentHash: "1", EnableTagOverride: false, Sources: { TagChecks } }).Tags,
    ["a,b"],
  );
});

test("form ignores blank rows and reports invalid ones", () => {
  const fields = fieldsOf(before);
  assert.deepEqual(valuesOf({ ...fields, tags: [...fields.tags, ""], meta: [...fields.meta, ["", ""]] }), before);
  assert.equal(valuesOf({ ...fields, meta: [["", "x"]] }), "Each metadata value needs a key.");
  assert.equal(
    valuesOf({ ...fields, meta: [...fields.meta, ["owner", "y"]] }),
    "The metadata key owner appears twice.",
  );
  for (const passing of ["", "-1", "1.5"])
    assert.equal(valuesOf({ ...fields, passing }), "Each weight must be a whole number.");
});
