import assert from "node:assert/strict";
import test from "node:test";

import { CLIENTS, NOT_FORWARDED } from "./call-names";
import {
  callRows,
  isDenied,
  isFailing,
  isMostly4xx,
  isRefused,
  seriesByCall,
  stoppedWord,
  threadCount,
  totalRow,
} from "./calls";
import type { RefusedRequest } from "./observations";
import { withWildcardDenials } from "./refusal-reasons";
import { call, report } from "./test-traffic";

test("each subset gets a row, and refused and failing rows sort first", () => {
  const subset = (Subset: string, Failures: number) => ({
    Subset,
    Requests: 30,
    Failures,
    P50Millis: 1,
    P95Millis: 2,
    Series: [],
  });
  const rows = callRows(
    report(
      call({ PerSecond: 9 }),
      call({ Destination: "pay", Subsets: [subset("v1", 0), subset("v2", 3)] }),
      call({ Source: "web", Refusals: 60 }),
    ),
  );
  assert.deepEqual(
    rows.map((row) => row.key),
    ["web b", "a pay v2", "a b", "a pay v1"],
  );
  assert.equal(rows[1]!.failed, 0.1);
  assert.equal(rows[1]!.perSecond, 0.5);
});

test("subset rates add up to the call's rate, even in the first minute", () => {
  const subset = (Subset: string, Requests: number) => ({
    Subset,
    Requests,
    Failures: 0,
    P50Millis: 1,
    P95Millis: 2,
    Series: [],
  });
  const rows = callRows(report(call({ Requests: 100, PerSecond: 5, Subsets: [subset("v1", 80), subset("v2", 20)] })));
  assert.deepEqual(
    rows.map((row) => row.perSecond),
    [4, 1],
  );
});

test("aggregate row for all other calls sorts last", () => {
  const rows = callRows(report(call({ Source: "", Destination: "", PerSecond: 900, Failures: 60 }), call({})));
  assert.deepEqual(
    rows.map((row) => row.source),
    ["a", ""],
  );
});

test("line count drops by one each time the rate halves", () => {
  assert.deepEqual(
    [100, 96, 50, 25, 10, 0.01, 0].map((perSecond) => threadCount(perSecond, 100)),
    [5, 5, 4, 3, 1, 1, 0],
  );
});

test("stopped call keeps its row, sorted by its earlier rate", () => {
  const Series = [
    [9, 0, 0],
    [9, 0, 0],
    [0, 0, 0],
  ] as const;
  const history = report(
    call({ Series }),
    call({ Destination: "old", PerSecond: 5, Series }),
    call({ Destination: NOT_FORWARDED, Series }),
  );
  const rows = callRows({ ...report(call({})), FromMillis: 45_000 }, history);
  assert.deepEqual(
    rows.map((row) => [row.key, row.perSecond, row.stopped?.atMillis]),
    [
      ["a old", 0, 30_000],
      ["a b", 1, undefined],
    ],
  );
  // A call that had not yet started at the selected time is not listed as stopped.
  assert.deepEqual(callRows({ ...report(), FromMillis: -60_000 }, history), []);
});

test("TCP call has no latency and is idle without new connections", () => {
  const row = totalRow(call({ UsesHTTP: false }));
  assert.deepEqual([row.p95, stoppedWord(row)], [0, "idle"]);
  const pooled = call({ UsesHTTP: false, Requests: 0, FailedConnections: 0, BytesPerSecond: 9 });
  assert.deepEqual(callRows(report(), report(pooled)).map(stoppedWord), ["idle"]);
  // Older servers do not report the protocol, so the call is treated as HTTP.
  assert.deepEqual([totalRow(call({})).p95, totalRow(call({})).isTcp], [2, false]);
});

test("call is flagged when most responses from a service are 4xx", () => {
  const rows = [{ ClientErrors: 3 }, { ClientErrors: 60 }, { ClientErrors: 60, Destination: NOT_FORWARDED }, {}].map(
    (more) => totalRow(call(more)),
  );
  assert.deepEqual(rows.map(isMostly4xx), [false, true, false, false]);
});

test("occasional failed handshakes are ignored, but other failures still count", () => {
  const fails = (Requests: number, FailedConnections: number, others = 0) =>
    isFailing(totalRow(call({ Source: CLIENTS, Requests, FailedConnections, Failures: FailedConnections + others })));
  assert.deepEqual([fails(120, 20), fails(3, 3), fails(120, 120), fails(120, 5, 6)], [false, false, true, true]);
  const clients = call({
    Source: CLIENTS,
    Destination: "a",
    FailedConnections: 34,
    Series: [
      [30, 2, 0],
      [30, 5, 0],
      [30, 30, 0],
    ],
  });
  const series = seriesByCall({
    ...report(
      call({
        Series: [
          [28, 0, 0],
          [28, 3, 0],
          [0, 0, 0],
        ],
      }),
    ),
    Clients: [clients],
  });
  assert.deepEqual(
    series.get("(clients) a")!.map(([, failures]) => failures),
    [0, 3, 30],
  );
  assert.equal(
    totalRow(call({ Destination: NOT_FORWARDED, Failures: 60, Reasons: { "gateway.no_route": 60 } })).failed,
    0,
  );
});

test("explicit deny counts as denied, and a default or wildcard deny as allowable", () => {
  const state = (reasons: string[], Rule = "a => b") => {
    const refused = report(
      call({ Refusals: 60, Reasons: Object.fromEntries(reasons.map((reason) => [`intention.${reason}`, 30])) }),
    );
    const row = callRows(
      withWildcardDenials(refused, [
        { Source: "a", Destination: "b", Reason: "intention.deny", Rule } as RefusedRequest,
      ]),
    )[0]!;
    return [isDenied(row) && "denied", isRefused(row) && "refused", row.isAllowable && "allowable"]
      .filter(Boolean)
      .join();
  };
  for (const reasons of [["deny"], ["deny", "denied"], ["permission_deny"]]) assert.equal(state(reasons), "denied");
  for (const reasons of [["denied"], ["unknown"], ["deny", "default_deny"]]) assert.equal(state(reasons), "refused");
  assert.equal(state(["default_deny", "denied"]), "refused,allowable");
  for (const rule of ["* => b", "shop/* => b", "*/* => *"]) assert.equal(state(["deny"], rule), "refused,allowable");
});
