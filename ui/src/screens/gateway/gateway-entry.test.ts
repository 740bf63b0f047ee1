import assert from "node:assert/strict";
import test from "node:test";

import { conditionStatus, matchesText, shareText } from "./gateway-entry";

test("true condition is passing, except for Conflicted", () => {
  const cases = [
    ["Accepted", "True"],
    ["Accepted", "False"],
    ["Conflicted", "True"],
    ["Conflicted", "False"],
    ["Bound", "Unknown"],
  ] as const;
  assert.deepEqual(
    cases.map(([Type, Status]) => conditionStatus({ Type, Status, Reason: "", Message: "" })),
    ["passing", "critical", "critical", "passing", "unknown"],
  );
});

test("route matches and traffic shares are formatted as text", () => {
  assert.equal(matchesText([]), "all requests");
  assert.equal(
    matchesText([
      { Method: "GET", Path: { Match: "prefix", Value: "/a" }, Headers: [{ Name: "x-beta" }] },
      { Path: { Match: "exact", Value: "/b" } },
    ]),
    "GET /a* with x-beta, /b",
  );
  const targets = [
    { Name: "a", Weight: 9 },
    { Name: "b", Weight: 1 },
  ];
  assert.deepEqual(
    targets.map((target) => shareText(target, targets)),
    ["90 %", "10 %"],
  );
  assert.equal(shareText(targets[0]!, targets.slice(0, 1)), "");
});
