import assert from "node:assert/strict";
import { test } from "node:test";

import { afterText, endsText, sinceText, type LockSession } from "./lock-session";

const session: LockSession = {
  ID: "a",
  Name: "",
  Node: "app-1",
  LockDelay: 15e9,
  Behavior: "release",
  TTL: "30s",
  NodeChecks: ["serfHealth", "disk"],
  ServiceChecks: null,
  CreateIndex: 9,
};

test("session end conditions and their effects are described in words", () => {
  assert.equal(endsText(session), "if it is not renewed for 30 s, or app-1 fails, or the check disk fails");
  assert.equal(
    endsText({ ...session, TTL: "", NodeChecks: null, ServiceChecks: [{ ID: "web" }] }),
    "if the check web fails",
  );
  assert.equal(endsText({ ...session, TTL: "", NodeChecks: [] }), "only manually");
  assert.equal(afterText(session), "its locks are free after 15 s");
  assert.equal(afterText({ ...session, Behavior: "delete" }), "its keys are deleted");
});

test("time of an index is estimated from the neighbouring changes", () => {
  const at = (hours: number, minutes: number) => new Date(2020, 2, 12, hours, minutes).getTime();
  const changes = [
    { Index: 20, AtMillis: at(14, 2) },
    { Index: 9, AtMillis: at(14, 1) },
    { Index: 5, AtMillis: at(9, 30) },
  ];
  assert.equal(sinceText(12, changes), "12 Mar 2020");
  assert.match(sinceText(7, changes), /^12 Mar 2020–14:01$/);
  assert.match(sinceText(30, changes), /^after /);
  assert.match(sinceText(2, changes), /^before /);
  assert.equal(sinceText(2, []), "");
});
