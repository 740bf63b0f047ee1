import assert from "node:assert/strict";
import test from "node:test";

import type { AutopilotState, ServerState } from "../../data/catalog";
import { failureTolerance, serverRows, tolerance } from "./server-rows";

const server = (Name: string, more: Partial<ServerState> = {}) =>
  ({
    Name,
    ID: Name,
    Healthy: true,
    NodeStatus: "alive",
    Status: "voter",
    LastIndex: 100,
    StableSince: "2026-01-01T00:00:00Z",
    ...more,
  }) as ServerState;
const state = (...servers: ServerState[]) =>
  ({ Servers: Object.fromEntries(servers.map((one) => [one.ID, one])) }) as unknown as AutopilotState;
const leader = server("s2", { Status: "leader" });
const failed = server("s3", { Healthy: false, NodeStatus: "failed", LastIndex: 40 });

test("leader is listed first, and only healthy voters are leader candidates", () => {
  const rows = serverRows(state(server("s1"), leader, failed), [{ Name: "s1", Tags: { build: "1.22.0:weft-0.1.0" } }]);
  assert.deepEqual(
    rows.map((row) => [row.server.Name, row.isCandidate, row.entriesBehind, row.version]),
    [
      ["s2", false, 0, ""],
      ["s1", true, 0, "0.1.0"],
      ["s3", false, 60, ""],
    ],
  );
});

test("failure tolerance depends on the number of healthy voters", () => {
  const verdict = (...servers: ServerState[]) => tolerance(state(...servers));
  assert.equal(verdict(server("s1"), leader, server("s3")).text, "One server can fail without an outage.");
  assert.deepEqual(verdict(server("s1"), leader, failed), {
    status: "warning",
    text: "s3 is unhealthy. If one more fails, nothing can be written. Repair or replace it soon.",
  });
  assert.equal(verdict(server("s1"), failed).status, "critical");
  assert.match(verdict(leader).text, /^This is the only server/);
  assert.equal(failureTolerance([leader, ...["a", "b", "c", "d"].map((name) => server(name))]), 2);
});
