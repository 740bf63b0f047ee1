import assert from "node:assert/strict";
import test from "node:test";

import type { CatalogChange } from "../../data/observations";
import { changeKeys, entryOf, ownFields, writeRight } from "./records";

test("what the servers add to an entry is left out, at any depth", () => {
  const entry = {
    Kind: "service-intentions",
    Hash: 9,
    ModifyIndex: 7,
    Sources: [{ Name: "web", Precedence: 9, Action: "allow" }],
    Meta: null,
  };
  assert.deepEqual(ownFields(entry), {
    Kind: "service-intentions",
    Sources: [{ Name: "web", Action: "allow" }],
    Meta: null,
  });
  assert.equal(ownFields(null), undefined);
});

test("the name of an entry may contain slashes", () => {
  const change = (Kind: string, Name: string) => ({ Kind, Name }) as CatalogChange;
  assert.deepEqual(entryOf(change("config-entry", "service-router/a/b")), { kind: "service-router", name: "a/b" });
  assert.equal(entryOf(change("service", "web")), undefined);
});

test("each kind of entry needs its own permission", () => {
  assert.deepEqual(
    ["service-intentions", "service-router", "proxy-defaults"].map((kind) => writeRight({ kind, name: "db" }).right),
    ["intention:write", "service:write", "mesh:write"],
  );
});

test("changes that were made together have different keys", () => {
  assert.deepEqual(changeKeys([{ Index: 8 }, { Index: 7 }, { Index: 7 }] as CatalogChange[]), ["8", "7", "7.1"]);
});
