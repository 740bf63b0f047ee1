import assert from "node:assert/strict";
import test from "node:test";

import { callRows, threadCount } from "./calls";
import type { TrafficCall } from "./observations";

const call = (more: Partial<TrafficCall>): TrafficCall => ({
  Source: "a", Destination: "b", Requests: 60, Failures: 0, Refusals: 0, PerSecond: 1, P50Millis: 1, P95Millis: 2, P99Millis: 3, Retries: 0, BytesPerSecond: 0, Reasons: {}, SinceMillis: 0, Series: [], Subsets: [], ...more,
});
const report = (...calls: TrafficCall[]) => ({ FromMillis: 0, UntilMillis: 60_000, StepSeconds: 15, Steps: 4, Calls: calls });

test("each version is a row, and trouble comes first", () => {
  const subset = (Subset: string, Failures: number) => ({ Subset, Requests: 30, Failures, P50Millis: 1, P95Millis: 2, Series: [] });
  const rows = callRows(report(call({ PerSecond: 9 }), call({ Destination: "pay", Subsets: [subset("v1", 0), subset("v2", 3)] }), call({ Source: "web", Refusals: 60 })));
  assert.deepEqual(rows.map((row) => row.key), ["web b", "a pay v2", "a b", "a pay v1"]);
  assert.equal(rows[1]!.failed, 0.1);
  assert.equal(rows[1]!.perSecond, 0.5);
});

test("the rates of the versions add up to that of the call, also within the first minute", () => {
  const subset = (Subset: string, Requests: number) => ({ Subset, Requests, Failures: 0, P50Millis: 1, P95Millis: 2, Series: [] });
  const rows = callRows(report(call({ Requests: 100, PerSecond: 5, Subsets: [subset("v1", 80), subset("v2", 20)] })));
  assert.deepEqual(rows.map((row) => row.perSecond), [4, 1]);
});

test("the sum of all other calls is last", () => {
  const rows = callRows(report(call({ Source: "", Destination: "", PerSecond: 900, Failures: 60 }), call({})));
  assert.deepEqual(rows.map((row) => row.source), ["a", ""]);
});

test("each halving of the rate costs a thread", () => {
  assert.deepEqual([100, 96, 50, 25, 10, 0.01, 0].map((perSecond) => threadCount(perSecond, 100)), [5, 5, 4, 3, 1, 1, 0]);
});
