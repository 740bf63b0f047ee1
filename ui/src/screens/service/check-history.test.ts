import assert from "node:assert/strict";
import test from "node:test";

import type { CatalogChange } from "../../data/observations";
import { statusRuns, worstRuns, type CheckHistory } from "./check-history";

const check = (Status: string, CheckID = "http") => ({
  Node: "n1",
  CheckID,
  Status,
  Output: `${Status}!`,
  CreateIndex: 10,
});
const change = (Index: number, AtMillis: number, Before: unknown, After: unknown) =>
  ({ Index, AtMillis, Before, After }) as CatalogChange;
const history = (changes: CatalogChange[], knownSinceMillis = 0): CheckHistory => ({
  changes,
  knownSinceMillis,
  nowMillis: 1_000,
});
const text = (runs: ReturnType<typeof statusRuns>) =>
  runs.map((run) => `${run.fromMillis}-${run.untilMillis} ${run.status}`);

test("check history starts at registration and follows status changes", () => {
  const changes = [
    change(30, 800, check("critical"), check("passing")),
    change(20, 600, check("passing"), check("critical")),
    change(10, 100, null, { ID: "web", Node: "n1" }),
  ];
  assert.deepEqual(text(statusRuns(check("passing"), history(changes))), [
    "100-600 passing",
    "600-800 critical",
    "800-1000 passing",
  ]);
  // A change that appears in both lists is counted once.
  assert.equal(statusRuns(check("passing"), history([changes[0], ...changes] as CatalogChange[])).length, 3);
});

test("history has a gap while the check was not registered", () => {
  const changes = [change(40, 900, null, check("passing")), change(30, 500, check("critical"), null)];
  assert.deepEqual(text(statusRuns(check("passing"), history(changes, 50))), ["50-500 critical", "900-1000 passing"]);
});

test("changes to other checks or to the definition are ignored", () => {
  const changes = [
    change(30, 800, check("critical", "tcp"), check("passing", "tcp")),
    change(20, 600, check("passing"), check("passing")),
  ];
  assert.deepEqual(text(statusRuns(check("passing"), history(changes, 50))), ["50-1000 passing"]);
});

test("instance history shows the worst check status since registration", () => {
  const run = (fromMillis: number, untilMillis: number, status: string) => ({
    fromMillis,
    untilMillis,
    status,
    output: "",
  });
  const all = [
    [run(0, 1_000, "passing")],
    [run(300, 500, "critical"), run(500, 700, "warning"), run(700, 1_000, "passing")],
  ];
  assert.deepEqual(text(worstRuns(all, 200)), [
    "200-300 passing",
    "300-500 critical",
    "500-700 warning",
    "700-1000 passing",
  ]);
});
