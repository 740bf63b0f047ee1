import assert from "node:assert/strict";
import test from "node:test";

import { callRows } from "../../data/calls";
import { reportOfAgent, type AgentEdges } from "./agent-edges";

const edge = (Direction: "inbound" | "outbound", Source: string, Destination: string, more: object) => ({
  Direction,
  Source,
  Destination,
  Requests: 60,
  Failures: 0,
  P50Millis: 1,
  P95Millis: 2,
  P99Millis: null,
  Retries: 0,
  ConnectionsOpened: 0,
  RequestBytesPerSecond: 1,
  ResponseBytesPerSecond: 2,
  Reasons: {},
  ...more,
});
const edges = (...Edges: AgentEdges["Edges"]): AgentEdges => ({ WindowSeconds: 60, Edges });

test("inbound and outbound edges merge, with outbound latency and inbound refusals", () => {
  const inbound = edge("inbound", "web", "db", { P95Millis: 1, Reasons: { "intention.deny": 30 } });
  const outbound = edge("outbound", "web", "db", { P95Millis: 9, Reasons: { "proxy.closed": 2 } });
  const [row, ...others] = callRows(reportOfAgent(edges(outbound, inbound), 0));
  assert.equal(others.length, 0);
  assert.equal(row?.p95, 9);
  assert.equal(row.refused, 0.5);
  assert.deepEqual(reportOfAgent(edges(outbound, inbound), 0).Calls[0]!.Reasons, {
    "intention.deny": 30,
    "proxy.closed": 2,
  });
});

test("connections are counted for a service without HTTP", () => {
  const [row] = callRows(
    reportOfAgent(edges(edge("outbound", "web", "db", { Requests: 0, ConnectionsOpened: 30 })), 0),
  );
  assert.equal(row?.perSecond, 0.5);
});

test("audited requests do not count as refusals", () => {
  const [row] = callRows(
    reportOfAgent(edges(edge("inbound", "web", "db", { Reasons: { "intention.audited": 9 } })), 0),
  );
  assert.equal(row?.refused, 0);
});
