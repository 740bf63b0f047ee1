import assert from "node:assert/strict";
import test from "node:test";

import { agentVersion, memberState, parseDuration, type PoolMember } from "./member";
import { roundTrips, type NodeCoordinate } from "./round-trips";

const why = { Since: "2m3.5s", Suspected: false, AccusedBy: [], Rivals: [], ClockAhead: "-1ms" };
const member = (Status: number, more: object = {}): PoolMember => ({
  Name: "n1",
  Status,
  Tags: { build: "1.22.0:weft-0.1.0" },
  Why: { ...why, ...more },
});

test("durations with several units are parsed", () => {
  assert.equal(parseDuration("1h2m3.5s"), 3_723_500);
  assert.equal(parseDuration("250ms"), 250);
  assert.equal(parseDuration("-500µs"), -0.5);
  assert.equal(parseDuration(""), 0);
});

test("member state names the nodes that suspect it", () => {
  const AccusedBy = [
    { Node: "s1", Ago: "1s" },
    { Node: "n2", Ago: "2s" },
  ];
  assert.equal(memberState(member(1), true).text, "alive for 2 min");
  assert.equal(
    memberState(member(1, { Suspected: true, AccusedBy, FailsIn: "3s" }), true).text,
    "suspected by s1 and n2; counts as failed in 3 s",
  );
  assert.deepEqual(memberState(member(4, { AccusedBy }), true), {
    status: "critical",
    text: "failed for 2 min: no answer to s1 and n2",
    isGone: true,
  });
  assert.equal(memberState(member(3), true).text, "has left, 2 min ago");
  assert.equal(memberState(member(1, { ClockAhead: "-90s" }), true).text, "alive, but its clock is 90 s behind");
  assert.equal(memberState(undefined, false).isGone, true);
});

test("Consul version is shown for agents that are not weft", () => {
  assert.equal(agentVersion(member(1)), "0.1.0");
  assert.equal(agentVersion({ ...member(1), Tags: { build: "1.21.4:abcdef" } }), "1.21.4");
});

test("round-trip times are estimated from coordinates and sorted by distance", () => {
  const node = (Node: string, x: number, Adjustment = 0): NodeCoordinate => ({
    Node,
    Coord: { Vec: [x, 0], Height: 0.001, Adjustment },
  });
  const nodes = [node("a", 0), node("b", 0.01), node("c", 0.003), node("d", 0, -1)];
  const found = roundTrips("a", nodes)?.map(({ node, millis }) => `${node} ${millis.toFixed(1)}`);
  // The adjustment is ignored if it would make the estimate negative.
  assert.deepEqual(found, ["d 2.0", "c 5.0", "b 12.0"]);
  assert.equal(roundTrips("x", nodes), undefined);
});
