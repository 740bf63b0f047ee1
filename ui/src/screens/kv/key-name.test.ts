import assert from "node:assert/strict";
import { test } from "node:test";

import {
  countFolders,
  decodeName,
  encodeName,
  entriesOf,
  folderOf,
  historyEntryFor,
  nameText,
  placeOf,
  shellWord,
} from "./key-name";

const NAMES: [name: string, encoded: string][] = [
  ["app/shop/banner", "app/shop/banner"],
  ["with space/a b%#?", "with%20space/a%20b%25%23%3F"],
  ["app/", "app/"],
  ["ü/🧵", "%C3%BC/%F0%9F%A7%B5"],
  // Slashes are encoded if path normalization would change the name.
  ["/lead", "%2Flead"],
  ["a//b", "a%2F%2Fb"],
  ["a/./b", "a%2F.%2Fb"],
  ["a/..", "a%2F.."],
  ["/", "%2F"],
];

test("key names round-trip through a URL", () => {
  for (const [name, encoded] of NAMES) {
    assert.equal(encodeName(name).encoded, encoded);
    assert.equal(decodeName(encoded), name);
    const { pathname } = new URL(`http://localhost/ui/dc1/kv/${encodeName(name, "/edit").encoded}`);
    assert.deepEqual(placeOf(pathname.slice("/ui/dc1/kv/".length)), { folder: folderOf(name), key: name });
    assert.ok(!pathname.includes("//"), pathname);
  }
});

test("invalid UTF-8 round-trips through a URL and is replaced for display", () => {
  for (const [encoded, text] of [
    ["caf%E9/x", "caf�/x"],
    ["%FF%C3%BC%C0%80", "�ü��"],
    ["%E2%82", "�"],
  ] as const) {
    const name = decodeName(encoded);
    assert.equal(encodeName(name).encoded, encoded);
    assert.equal(nameText(name), text);
  }
  assert.equal(decodeName("100%"), "100%");
  assert.equal(decodeName("%c3%bc"), "ü");
});

test("Consul UI paths select a key, a folder or the new-key form", () => {
  assert.deepEqual(placeOf(""), { folder: "" });
  assert.deepEqual(placeOf("app/"), { folder: "app/" });
  assert.deepEqual(placeOf("%2F"), { folder: "/" });
  assert.deepEqual(placeOf("app/color"), { folder: "app/", key: "app/color" });
  assert.deepEqual(placeOf("app/color/edit"), { folder: "app/", key: "app/color" });
  assert.deepEqual(placeOf("app/edit/edit"), { folder: "app/", key: "app/edit" });
  assert.deepEqual(placeOf("edit"), { folder: "", key: "edit" });
  assert.deepEqual(placeOf("create"), { folder: "", isNew: true });
  assert.deepEqual(placeOf("app/shop/create"), { folder: "app/shop/", isNew: true });
  assert.deepEqual(placeOf("app/shop//create"), { folder: "app/shop/", isNew: true });
});

test("folders are listed first, with their key counts", () => {
  const entries = entriesOf("app/", ["app/", "app/a", "app/b/", "app/c"]);
  assert.deepEqual(
    entries.map((entry) => [entry.name, entry.label]),
    [
      ["app/b/", "b/"],
      ["app/", ""],
      ["app/a", "a"],
      ["app/c", "c"],
    ],
  );
  assert.deepEqual(
    [...countFolders("app/", ["app/a", "app/b/1", "app/b/2/x", "app//y"])],
    [
      ["b/", 2],
      ["/", 1],
    ],
  );
  // The API replaces the invalid byte in the folder name, but the entry must keep the original byte.
  assert.equal(encodeName(entriesOf(decodeName("caf%E9/"), ["caf�/x"])[0]!.name).encoded, "caf%E9/x");
});

test("names with special characters are quoted for the shell", () => {
  assert.equal(shellWord("app/shop/"), "app/shop/");
  assert.equal(shellWord("it's a"), "'it'\\''s a'");
});

test("suggested history entry covers the key's folder, or only the key's name at the root", () => {
  assert.deepEqual(historyEntryFor("App/shop 1/color"), { name: "app-shop-1", prefix: "App/shop 1/" });
  assert.deepEqual(historyEntryFor("color"), { name: "color", prefix: "color" });
  assert.deepEqual(historyEntryFor("ü/x"), { name: "keys", prefix: "ü/" });
});
