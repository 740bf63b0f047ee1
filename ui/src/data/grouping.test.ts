import assert from "node:assert/strict";
import test from "node:test";

import { groupedReport, UNATTRIBUTED, type Grouping } from "./grouping";
import type { TrafficCall, TrafficInstance } from "./observations";
import { call, report } from "./test-traffic";

const instance = (Node: string, Version: string, Failures = 0): TrafficInstance => ({
  Side: "destination",
  Instance: "b",
  Node,
  Version,
  Requests: 20,
  Failures,
  P50Millis: 1,
  P95Millis: 9,
  Series: [[20, Failures, 0]],
});
const Instances = [
  instance("n1", "v1"),
  instance("n2", "v1", 2),
  instance("n3", "v2", 10),
  { ...instance("n4", "v9"), Side: "source" as const },
];
const parts = (grouping: Grouping, more: Partial<TrafficCall>) =>
  groupedReport(report(call(more)), grouping).Calls[0]?.Subsets.map((part) => [
    part.Subset,
    part.Requests,
    part.Failures,
    part.P95Millis,
  ]);

test("only the destination is split, and instances with the same ID stay separate", () => {
  assert.deepEqual(parts("instance", { Instances }), [
    ["b@n1", 20, 0, 9],
    ["b@n2", 20, 2, 9],
    ["b@n3", 20, 10, 9],
  ]);
});

test("version with several instances has their summed counts and no latency", () => {
  assert.deepEqual(parts("version", { Instances }), [
    ["v1", 40, 2, 0],
    ["v2", 20, 10, 9],
  ]);
});

test("call is not split without versions, without instances, or if it is refused", () => {
  assert.deepEqual(parts("version", { Instances: [instance("n1", "")] }), []);
  assert.deepEqual(parts("instance", {}), []);
  assert.deepEqual(parts("instance", { Instances, Refusals: 60 }), []);
  assert.deepEqual(parts("service", { Subsets: [{ ...instance("n1", ""), Subset: "v1" }] }), []);
});

test("failures that no instance has counted remain visible", () => {
  assert.deepEqual(parts("instance", { Instances: [instance("n1", "")], Failures: 40 })?.[1], [
    UNATTRIBUTED,
    40,
    40,
    0,
  ]);
  assert.equal(parts("instance", { Instances, Failures: 18 })?.length, 3);
});
