import assert from "node:assert/strict";
import test from "node:test";

import type { CatalogChange } from "../../data/observations";
import { changeKeys, entryOf, ownFields } from "./records";

test("server-generated fields are removed at any depth", () => {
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

test("entry name is parsed correctly when it contains slashes", () => {
  const change = (Kind: string, Name: string) => ({ Kind, Name }) as CatalogChange;
  assert.deepEqual(entryOf(change("config-entry", "service-router/a/b")), { kind: "service-router", name: "a/b" });
  assert.equal(entryOf(change("service", "web")), undefined);
});

test("changes with the same index get distinct keys", () => {
  assert.deepEqual(changeKeys([{ Index: 8 }, { Index: 7 }, { Index: 7 }] as CatalogChange[]), ["8", "7", "7.1"]);
});
