import assert from "node:assert/strict";
import test from "node:test";

import {
  addressProblem,
  entrySummary,
  entryText,
  exampleText,
  isPartOf,
  problemsByEntry,
  writeRight,
  type ConfigEntry,
} from "./config-entry";

const entry = (Kind: string, Name: string, fields: object = {}): ConfigEntry => ({ Kind, Name, ...fields });

test("entry text omits computed fields but keeps Meta keys with the same names", () => {
  const Sources = [{ Name: "web", Action: "allow", Precedence: 9, Type: "consul" }];
  const stored = entry("service-intentions", "db", {
    CreateIndex: 4,
    ModifyIndex: 7,
    Hash: 9,
    Sources,
    Meta: { Hash: "x" },
  });
  assert.deepEqual(JSON.parse(entryText(stored)), {
    Kind: "service-intentions",
    Name: "db",
    Sources: [{ Name: "web", Action: "allow" }],
    Meta: { Hash: "x" },
  });
});

test("warnings in a combined header are assigned to their entries", () => {
  const entries = [entry("service-defaults", "web"), entry("service-defaults", "web-api"), entry("mesh", "mesh")];
  const header =
    "service-defaults web-api: Expose has no effect: no client, without a certificate, may call, service-defaults web: A has no effect: b, mesh mesh has no effect: c, and 3 more";
  assert.deepEqual(Object.fromEntries(problemsByEntry(header, entries)), {
    "service-defaults/web-api": ["Expose has no effect: no client, without a certificate, may call"],
    "service-defaults/web": ["A has no effect: b"],
    "mesh/mesh": ["Has no effect: c"],
  });
  assert.equal(problemsByEntry("", entries).size, 0);
});

test("text with a different kind or name is rejected", () => {
  const problem = (text: string) => addressProblem(text, "service-defaults", "web") !== undefined;
  assert.equal(problem('{"Kind": "service-defaults", "Name": "web"}'), false);
  assert.equal(problem('{"kind": "service-defaults", "name": "web"}'), false);
  assert.equal(problem('{"Kind": "service-defaults", "Name": "api"}'), true);
  assert.equal(problem('{"Kind": "service-router", "Name": "web"}'), true);
  assert.equal(problem('{"Kind": '), false);
});

test("saved text matches the stored entry when the servers add defaults", () => {
  const stored = { Name: "web", Protocol: "http", Expose: {}, Routes: [{ Match: { HTTP: {} } }] };
  assert.ok(isPartOf({ Name: "web", Routes: [{ Match: { HTTP: {} } }] }, stored));
  assert.ok(!isPartOf({ Name: "web", Protocol: "tcp" }, stored));
  assert.ok(!isPartOf({ Routes: [{}, {}] }, stored));
});

test("summary shows the main settings of an entry", () => {
  const summary = (fields: object) => entrySummary(entry("any", "db", fields));
  assert.equal(summary({ Splits: [{ Weight: 90 }, { Weight: 10, ServiceSubset: "v2" }] }), "90 % db, 10 % v2");
  assert.equal(summary({ Routes: [{ Match: { HTTP: { PathPrefix: "/a" } } }, {}] }), "/a, others");
  assert.equal(summary({ Redirect: { Service: "db2" } }), "redirects to db2");
  assert.equal(summary({}), "");
});

test("required write permission depends on the entry kind", () => {
  assert.deepEqual(
    ["service-intentions", "service-router", "proxy-defaults", "kv-history"].map((kind) =>
      writeRight({ kind, name: "db" }),
    ),
    [
      { right: "intention:write", name: "db" },
      { right: "service:write", name: "db" },
      { right: "mesh:write", name: "" },
      { right: "operator:write", name: "" },
    ],
  );
});

test("kv-history entry is summarized by its prefix, and a new one can start with a given prefix", () => {
  const summary = (fields: object) => entrySummary(entry("kv-history", "app", fields));
  assert.equal(summary({ Prefix: "app/", MaxVersions: 5 }), "5 versions of app/…");
  assert.equal(summary({ Prefix: "app/tmp/", MaxVersions: 5, Disabled: true }), "no history of app/tmp/…");
  assert.equal(summary({}), "history of all keys");
  assert.match(exampleText("kv-history", "shop", "shop/"), /"Prefix": "shop\/"/);
  assert.doesNotMatch(exampleText("service-defaults", "shop", "shop/"), /Prefix/);
});
