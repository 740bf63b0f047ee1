import assert from "node:assert/strict";
import test from "node:test";

import type { TrafficReport } from "../../data/observations";
import { call, report } from "../../data/test-traffic";
import { serviceLines } from "./chart-lines";

function values(traffic: TrafficReport) {
  const { rate, errors, latency } = serviceLines({ ...traffic, UntilMillis: 47_000 }, "b")!;
  return Object.fromEntries([...rate, ...errors, ...latency].map(({ name, values }) => [name, values]));
}
const idle = { Requests: 0, Failures: 0, Refusals: 0 };

test("charts omit incomplete steps and separate failed connections from failed requests", () => {
  const busy = {
    ...idle,
    Requests: 60,
    Failures: 21,
    FailedConnections: 6,
    ClientErrors: 30,
    P50Millis: 1,
    P95Millis: 2,
    P99Millis: 3,
  };
  assert.deepEqual(values({ ...report(call({})), Received: [idle, busy, busy, idle] }), {
    requests: [0, 4],
    failed: [null, 25],
    "4xx": [null, 50],
    "failed connections": [null, 10],
    p50: [null, 1],
    p95: [null, 2],
    p99: [null, 3],
  });
});

test("4xx and latency lines are omitted for TCP and for older servers", () => {
  assert.deepEqual(values({ ...report(call({ UsesHTTP: false })), Received: [idle] }), {
    connections: [0],
    failed: [null],
  });
  assert.deepEqual(values(report(call({ Series: [[15, 15, 0]] }), call({ Source: "c", Series: [[15, 0, 0]] }))), {
    requests: [2],
    failed: [50],
  });
  assert.equal(serviceLines(report(call({})), "a"), undefined);
});

test("rates use the step of the report, and steps without data are unknown", () => {
  const Received = [0, 0, 600, 120].map((Requests) => ({ ...idle, Requests }));
  const long = { ...report(call({})), StepSeconds: 300, Covered: [false, true, true, true], Received };
  const rates = (UntilMillis: number, isLive: boolean) =>
    serviceLines({ ...long, UntilMillis }, "b", isLive)?.rate[0]?.values;
  assert.deepEqual(rates(1_200_000, false), [null, 0, 2, 0.4]);
  assert.deepEqual(rates(965_000, true), [null, 0, 2, 2]);
  assert.deepEqual(rates(920_000, true), [null, 0, 2]);
});
