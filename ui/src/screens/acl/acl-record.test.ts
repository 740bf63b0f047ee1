import assert from "node:assert/strict";
import { test } from "node:test";

import { copyOf, grantsText, KINDS, recordPath, rulesProblem, rulesWarnings, titleOf, withGrant } from "./acl-record";

test("grants are added by name, and duplicates or blank names are ignored", () => {
  let role = withGrant({ Policies: [{ ID: "p", Name: "deploy" }] }, "Policies", " deploy ");
  role = withGrant(role, "ServiceIdentities", "web");
  role = withGrant(role, "TemplatedPolicies", "builtin/service api");
  assert.equal(grantsText(role), "policy deploy, service web and template builtin/service api");
  assert.deepEqual(role.TemplatedPolicies, [{ TemplateName: "builtin/service", TemplateVariables: { Name: "api" } }]);
  assert.equal(withGrant(role, "NodeIdentities", " "), role);
});

test("records have a display name and an API path", () => {
  assert.equal(titleOf({ AccessorID: "1f4c7a52-7f0e", Description: " " }), "Token 1f4c7a52");
  assert.equal(
    titleOf({
      ID: "b",
      AuthMethod: "ci",
      BindType: "templated-policy",
      BindName: "builtin/node",
      BindVars: { name: "n1" },
    }),
    "ci: template builtin/node n1",
  );
  assert.equal(recordPath(KINDS[3]!, "a b"), "/v1/acl/auth-method/a%20b");
  assert.equal(recordPath(KINDS[0]!), "/v1/acl/token");
});

test("copy of a record omits its ids and secret", () => {
  const token = {
    AccessorID: "a",
    SecretID: "s",
    Description: "ci",
    Policies: [{ Name: "deploy" }],
    ExpirationTime: "2026-01-01T00:00:00Z",
    ModifyIndex: 9,
  };
  assert.deepEqual(copyOf(token), { Description: "ci", Policies: [{ Name: "deploy" }] });
  // Only the names of built-in policies may contain slashes.
  assert.equal(copyOf({ ID: "p", Name: "builtin/global-read-only" }).Name, "builtin-global-read-only-copy");
});

test("line and column are parsed from a rule error", () => {
  const problem = rulesProblem(
    'Failed to parse ACL rules: 2:11: Invalid service policy: "reed" is not an access level here',
  );
  assert.deepEqual(problem, {
    line: 2,
    column: 11,
    text: 'Invalid service policy: "reed" is not an access level here',
  });
  assert.equal(rulesProblem("No cluster leader"), undefined);
});

test("warnings of a policy are split at their prefix, not at each comma", () => {
  assert.deepEqual(rulesWarnings("Rules: a; to match, write b, Rules: c"), ["a; to match, write b", "c"]);
  assert.deepEqual(rulesWarnings(""), []);
});
