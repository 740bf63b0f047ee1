import assert from "node:assert/strict";
import test from "node:test";

import { jsonParts, jsonProblem } from "./json-text";

test("tokens concatenate to the input, and keys are distinguished from strings", () => {
  const text = '{ "a": [1, -2.5e3, "b\\"", true], "c" : null }';
  const parts = jsonParts(text);
  assert.equal(parts.map((part) => part.text).join(""), text);
  assert.deepEqual(
    parts.filter((part) => part.kind === "key").map((part) => part.text),
    ['"a"', '"c"'],
  );
  assert.equal(parts.find((part) => part.text === '"b\\""')?.kind, "text");
});

test("first syntax error is reported with its line and column", () => {
  const cases: [string, number, number, RegExp][] = [
    ["", 1, 1, /nothing yet/],
    ['{\n  "a": 1,\n}', 3, 1, /extra comma/],
    ['{\n  "a" 1 }', 2, 7, /colon/],
    ['{ "a": 1 "b": 2 }', 1, 10, /comma or }/],
    ["{ a: 1 }", 1, 3, /double quotes/],
    ['["a]', 1, 2, /closing quote/],
    ['["\\x"]', 1, 2, /wrong letter/],
    ["[1, 2", 1, 6, /closing ]/],
    ["[1]]", 1, 4, /after the end/],
    ["[01]", 1, 2, /not a JSON value/],
    ["[,]", 1, 2, /value is missing/],
  ];
  for (const [text, line, column, message] of cases) {
    const problem = jsonProblem(text);
    assert.deepEqual([problem?.line, problem?.column], [line, column], text);
    assert.match(problem?.text ?? "", message);
  }
  for (const valid of ["{}", "[]", "7", '{"a":{"b":[]}}', " null "]) assert.equal(jsonProblem(valid), undefined, valid);
});
