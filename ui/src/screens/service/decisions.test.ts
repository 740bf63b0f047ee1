import assert from "node:assert/strict";
import test from "node:test";

import type { TrafficCall } from "../../data/observations";
import { decidedCalls, decisionText, type Intention } from "./decisions";

const intention = (SourceName: string, DestinationName: string): Intention => ({
  SourceName,
  DestinationName,
  Description: "",
  Action: "allow",
  Precedence: 9,
});
const call = (Source: string, Destination: string) => ({ Source, Destination }) as TrafficCall;

test("call is assigned to the first matching intention, or else to the default", () => {
  const intentions = [intention("web", "stock"), intention("*", "stock"), intention("api", "*")];
  const calls = [call("web", "stock"), call("Api", "stock"), call("api", "currency"), call("web", "currency")];
  const decided = decidedCalls(intentions, calls).map(({ calls }) =>
    calls.map(({ Source, Destination }) => `${Source} ${Destination}`),
  );
  assert.deepEqual(decided, [["web stock"], ["Api stock"], ["api currency"], ["web currency"]]);
});

test("permissions are summarized in one sentence", () => {
  const Permissions = [
    { Action: "allow", HTTP: { PathPrefix: "/orders", Methods: ["GET", "HEAD"] } },
    { Action: "deny", HTTP: { Header: [{ Name: "x-debug" }] } },
    { Action: "deny" },
  ];
  assert.equal(decisionText({ Permissions }), "allows GET HEAD /orders*, denies with x-debug and denies the rest");
  assert.equal(decisionText({ Action: "deny" }), "denied");
});
