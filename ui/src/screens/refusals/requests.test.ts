import assert from "node:assert/strict";
import test from "node:test";

import type { RefusedRequest } from "../../data/observations";
import { causeOf, groupRequests, isAllowable, kindOf, outcomeOf, requestName } from "./requests";

const request = (more: Partial<RefusedRequest>): RefusedRequest => ({
  Node: "n1",
  AtMillis: 0,
  Outbound: false,
  Source: "web",
  Destination: "db",
  Instance: "db",
  Method: "GET",
  Path: "/a",
  Status: 200,
  Reason: "",
  Detail: "",
  TookMicros: 0,
  RequestID: "",
  TraceID: "",
  Rule: "",
  RuleIndex: 0,
  Audited: false,
  Upstream: "",
  Trail: [],
  Skipped: 0,
  ...more,
});
const denied = request({
  Status: 403,
  Reason: "intention.deny",
  Rule: "* => db",
  Detail: "the intention * => db, last changed at index 36, does not allow it",
});
const broken = request({ Status: 500 });
const lost = request({ Method: "", Path: "", Status: 0, Reason: "proxy.connect", Detail: "db cannot be reached: " });

test("requests are classified by outcome", () => {
  assert.deepEqual([denied, broken, lost, { ...denied, Audited: true }, request({})].map(kindOf), [
    "refused",
    "failed",
    "failed",
    "audited",
    "answered",
  ]);
  assert.deepEqual([denied, broken].map(outcomeOf), ["Refused with status 403", "Failed with status 500"]);
  assert.equal(requestName(lost), "Connection");
});

test("cause comes from the agent and is not inferred from the rule or status", () => {
  const allowed = { ...broken, Rule: "web => db" };
  assert.equal(
    causeOf({ ...allowed, Cause: "the application answered with status 500" }),
    "The application answered with status 500",
  );
  assert.deepEqual(new Set([allowed, denied, lost].map(causeOf)), new Set(["The agent has reported no cause"]));
});

test("only intention refusals between named services can be allowed", () => {
  assert.deepEqual([denied, broken, { ...denied, Destination: "hidden" }].map(isAllowable), [true, false, false]);
});

test("refusals are sorted before failures, and counts include skipped requests", () => {
  const groups = groupRequests([broken, broken, broken, denied, { ...denied, Path: "/b", Skipped: 7 }]);
  assert.deepEqual(
    groups.map(({ latest, count }) => [latest.Status, count]),
    [
      [403, 9],
      [500, 3],
    ],
  );
});

test("request refused by an explicit deny is not offered for allowing", () => {
  const explicit = { ...denied, Rule: "web => db" };
  assert.deepEqual(
    [kindOf(explicit), isAllowable(explicit), isAllowable({ ...explicit, Audited: true })],
    ["denied", false, false],
  );
});
