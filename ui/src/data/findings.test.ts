import assert from "node:assert/strict";
import test from "node:test";

import {
  anomalyFindings,
  unexplainedCalls,
  blindSpots,
  concernsCall,
  groupFindings,
  subjectTitle,
  verdictTitle,
  type ReportState,
} from "./findings";
import type { DiagnosticFinding, DiagnosticReport } from "./observations";
import { call, report } from "./test-traffic";

const finding = (more: Partial<DiagnosticFinding> = {}): DiagnosticFinding => ({
  Node: "",
  ID: "disk.free",
  Group: "Disk",
  Status: "warning",
  Detail: "the disk is nearly full",
  Hint: "",
  ...more,
});
const ALL = { Expected: 3, Reported: 3, Missing: [], Pending: [] };
const state = (more: Partial<DiagnosticReport> = {}): ReportState => ({
  data: { Findings: [], Nodes: ALL, Complete: true, ...more },
  error: undefined,
  staleSince: 0,
});

test("title is 'All is well' only for a complete report without findings", () => {
  assert.equal(verdictTitle(state()), "All is well");
  assert.equal(verdictTitle({ ...state(), data: undefined }), "Overview");
  assert.equal(verdictTitle(state({ Findings: [finding()] })), "1 problem needs attention");
  const cases: [ReportState, string][] = [
    [state({ Nodes: { ...ALL, Reported: 2, Missing: ["n3"] } }), "No report from n3."],
    [state({ Nodes: { ...ALL, Reported: 1 } }), "No report from 2 nodes."],
    [state({ Unreachable: [{ Server: "s2", Error: "timeout" }] }), "No answer from s2."],
    [state({ Complete: false }), "Your token may not read all findings."],
    [{ ...state(), staleSince: 1 }, "The cluster has no leader, so the findings may be out of date."],
    [
      { ...state(), error: { kind: "unavailable", status: 500, reason: "rpc.no_servers", text: "No known servers" } },
      "The findings cannot be read now: No known servers.",
    ],
  ];
  for (const [partial, spot] of cases) {
    assert.equal(verdictTitle(partial), "Not everything could be checked", spot);
    assert.deepEqual(blindSpots(partial), [spot]);
  }
});

test("title says that the checks are running while agents have no results", () => {
  const Nodes = { ...ALL, Pending: ["n1", "n2"] };
  assert.deepEqual(blindSpots(state({ Nodes })), ["The first checks are still running on n1 and n2."]);
  assert.equal(verdictTitle(state({ Nodes })), "Checks are still running");
  assert.equal(verdictTitle(state({ Nodes, Findings: [finding()] })), "1 problem so far, checks are still running");
});

test("findings are not presented as complete while a call fails without a finding", () => {
  const title = (Findings: DiagnosticFinding[], Failures: number, SinceMillis: number) => {
    const current = state({ Findings });
    return verdictTitle(current, unexplainedCalls(current.data, report(call({ Failures, SinceMillis }))));
  };
  const about = (Source: string) => finding({ Subject: { Kind: "call", Name: "b", Source } });
  assert.equal(title([finding()], 24, 30_000), "1 problem so far, checks are still running");
  assert.equal(title([about("other")], 24, 30_000), "1 problem so far, checks are still running");
  assert.equal(title([about("a")], 24, 30_000), "1 problem needs attention");
  assert.equal(title([], 24, 0), "Some calls fail without a finding");
  assert.equal(title([], 2, 30_000), "All is well");
});

test("past anomalies are nested under their cause", () => {
  const anomaly = { ID: "calls.failing", Detail: "", Evidence: null };
  const [cause, ...others] = anomalyFindings([
    { ...anomaly, Source: "", Destination: "db", Outage: true, CausedBy: null },
    { ...anomaly, Source: "web", Destination: "api", Outage: false, CausedBy: 0 },
  ]);
  assert.deepEqual(
    [cause?.Status, cause?.Subject?.Kind, cause?.consequences.map(subjectTitle), others],
    ["critical", "service", ["web → api"], []],
  );
});

test("identical findings from several nodes are merged, and critical ones sort first", () => {
  const groups = groupFindings([
    finding({ Node: "n1" }),
    finding({ Node: "n2" }),
    finding({ Node: "n3", Detail: "the disk is full", Status: "critical" }),
  ]);
  assert.deepEqual(
    groups.map(({ nodes }) => nodes),
    [["n3"], ["n1", "n2"]],
  );
  assert.equal(new Set(groups.map(({ key }) => key)).size, 2);
});

test("call matches its own findings and those of its destination service", () => {
  const subjects = [
    ["call", "db", "web"],
    ["call", "db", "api"],
    ["service", "db", ""],
    ["node", "db", ""],
    ["entry", "http-route/db", ""],
  ];
  const groups = groupFindings(
    subjects.map(([Kind, Name, Source]) => finding({ Subject: { Kind: Kind!, Name: Name!, Source: Source! } })),
  );
  assert.deepEqual(
    groups.map((group) => concernsCall(group, "web", "db")),
    [true, false, true, false, false],
  );
  assert.deepEqual(groups.map(subjectTitle), ["web → db", "api → db", "db", "db", "http-route db"]);
});

test("consequences are nested under their cause, and the title counts only causes", () => {
  const Findings = [
    finding({ Node: "n1", CausedBy: null }),
    finding({ ID: "a", CausedBy: 0 }),
    finding({ Node: "n2", CausedBy: null }),
    finding({ ID: "b", CausedBy: 2 }),
    finding({ ID: "other", CausedBy: null }),
  ];
  assert.deepEqual(
    groupFindings(Findings).map((cause) => [cause, ...cause.consequences].map(({ ID }) => ID)),
    [["disk.free", "a", "b"], ["other"]],
  );
  assert.equal(verdictTitle(state({ Findings })), "2 problems need attention");
});

test("finding with an invalid cause index is listed at the top level", () => {
  assert.equal(groupFindings([finding({ ID: "a", CausedBy: 0 }), finding({ ID: "b", CausedBy: 7 })]).length, 2);
});
