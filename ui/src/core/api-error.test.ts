import assert from "node:assert/strict";
import test from "node:test";

import { adviceOf, classifyError, lostAnswer, type ApiErrorKind } from "./api-error";

test("errors are classified by status and reason", () => {
  const cases: [string, number, string, ApiErrorKind][] = [
    ["GET", 403, "acl.denied", "denied"],
    ["GET", 401, "acl.disabled", "denied"],
    ["GET", 404, "", "not-found"],
    ["PUT", 400, "config.splits", "invalid"],
    ["PUT", 409, "txn.failed", "conflict"],
    ["PUT", 409, "upgrade.not_ready", "invalid"],
    ["PUT", 409, "kv.ttl.locked", "invalid"],
    ["PUT", 500, "raft.no_leader", "unavailable"],
    ["GET", 429, "http.limit", "unavailable"],
    ["PUT", 500, "intention.contended", "failed"],
  ];
  for (const [method, status, reason, kind] of cases)
    assert.equal(classifyError(method, status, reason, "x").kind, kind, `${status} ${reason}`);
});

test("write without a definite response has an unknown outcome", () => {
  assert.equal(classifyError("PUT", 500, "raft.outcome_unknown", "").kind, "unknown-outcome");
  assert.equal(classifyError("PUT", 504, "", "").kind, "unknown-outcome");
  assert.equal(classifyError("GET", 504, "", "").kind, "unreachable");
  assert.equal(lostAnswer("DELETE", true).kind, "unknown-outcome");
  assert.equal(lostAnswer("GET", false).kind, "unreachable");
});

test("missing permission is parsed from the error message", () => {
  const text =
    "Permission denied: token with AccessorID '1f4c' lacks permission 'key:read' on \"app/\". To allow it: weft acl token update";
  const error = classifyError("GET", 403, "acl.denied", text);
  assert.deepEqual(error.missing, { right: "key:read", name: "app/" });
  assert.equal(adviceOf(error), "To allow it: weft acl token update");
  const unnamed = classifyError(
    "GET",
    403,
    "acl.denied",
    "Permission denied: anonymous token lacks permission 'operator:read'. The anonymous token is used.",
  );
  assert.deepEqual(unnamed.missing, { right: "operator:read", name: "" });
  assert.equal(classifyError("GET", 403, "http.host", "unknown host").missing, undefined);
});
