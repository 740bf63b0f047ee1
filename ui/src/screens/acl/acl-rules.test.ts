import assert from "node:assert/strict";
import { test } from "node:test";

import { accessTo, allowedHere, mergeRules } from "./acl-rules";

const SHOP = `
# Reads the shop { "but" not its money
service_prefix "" { policy = "read" }
service "payments" { policy = "deny" }
service "Web" {
  policy     = "write" // and its intentions
  intentions = "write"
}
key_prefix "app/" { policy = "write" }
key "app/license" { policy = "deny" }
operator = "read" /* mesh { too } */
`;
const here = { services: ["web", "api", "payments", "stock", "currency"], nodes: ["n1", "n2"] };

test("most specific rule determines the access", () => {
  const rules = mergeRules([SHOP]);
  const cases: [string, string, string][] = [
    ["service", "web", "write"],
    ["service", "API", "read"],
    ["service", "payments", "deny"],
    ["intention", "web", "write"],
    ["intention", "api", "read"],
    ["intention", "payments", "deny"],
    ["key", "app/x", "write"],
    ["key", "app/license", "deny"],
    ["key", "App/x", ""],
    ["mesh", "", "read"],
    ["acl", "", ""],
  ];
  for (const [resource, name, access] of cases)
    assert.equal(accessTo(rules, resource, name), access, `${resource} ${name}`);
});

test("JSON rules merge with HCL rules, and deny takes precedence", () => {
  const json =
    '{"service": [{"web": {"policy": "read"}}, {"api": {"policy": "write"}}], "key_prefix": {"": {"policy": "list"}}, "acl": "read"}';
  const rules = mergeRules([json, 'service "api" { policy = "deny" }', 'service "web" { policy = "write" }']);
  assert.deepEqual(
    ["web", "api"].map((name) => accessTo(rules, "service", name)),
    ["write", "deny"],
  );
  assert.deepEqual([accessTo(rules, "key", "x"), accessTo(rules, "acl")], ["list", "read"]);
  assert.equal(accessTo(mergeRules([""], true), "service", "web"), "write");
});

test("permissions are summarized for the services and nodes that exist", () => {
  assert.deepEqual(allowedHere(mergeRules([SHOP]), here), {
    Services: "reads 4 of 5, not payments; writes web",
    Intentions: "reads 4 of 5, not payments; writes web",
    Keys: "writes app/…; not app/license",
    Cluster: "reads operator, mesh and peering",
  });
  assert.deepEqual(
    allowedHere(
      mergeRules([
        'service "new" { policy = "write" } node_prefix "" { policy = "write" } acl = "write" session_prefix "n" { policy = "write" }',
      ]),
      here,
    ),
    {
      ACL: "writes tokens and policies, and so can get every right",
      Services: "none of the 5 here",
      Intentions: "none of the 5 here",
      Nodes: "writes n1 and n2",
      Sessions: "writes those of n…",
    },
  );
  // Rules are often incomplete while the user is typing.
  for (const text of ["service", 'service "web" {', "}}", '{"a":', "{ {"])
    assert.deepEqual(allowedHere(mergeRules([text]), { services: [], nodes: [] }), {}, text);
});

test("a denying glob always wins, and a granting glob adds access unless the name is denied", () => {
  const rules = mergeRules([
    SHOP,
    'service_glob "W*" { policy = "deny" } service_glob "*ments" { policy = "write" } service_glob "a*" { policy = "write" }',
    'node_glob "*1" { policy = "read" } key_glob "app/*/Secret/**" { policy = "deny" }',
  ]);
  assert.deepEqual(
    ["web", "payments", "api", "stock"].map((name) => accessTo(rules, "service", name)),
    ["deny", "deny", "write", "read"],
  );
  assert.deepEqual(allowedHere(rules, here), {
    Services: "reads 3 of 5, not web and payments; writes api",
    Intentions: "reads 3 of 5, not web and payments",
    Nodes: "reads 1 of 2",
    Keys: "writes app/…; not app/license and app/*/Secret/**",
    Cluster: "reads operator, mesh and peering",
  });
});
