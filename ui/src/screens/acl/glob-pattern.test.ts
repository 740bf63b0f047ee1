import assert from "node:assert/strict";
import { test } from "node:test";

import { matchesGlob } from "./glob-pattern";

test("a star stays within a segment, and a final double star takes the rest", () => {
  const cases: [pattern: string, name: string, isMatch: boolean][] = [
    ["apps/*/env", "apps/web/env", true],
    ["apps/*/env", "apps/web/a/env", false],
    ["apps/*/env", "apps/web/env/a", false],
    ["apps/*/env/**", "apps/web/env/a/b", true],
    ["apps/*/env/**", "apps/web/env/", true],
    ["apps/*/env/**", "apps/web/env", false],
    ["apps/secret**", "apps/secrets/a", true],
    ["**", "", true],
    ["a*a", "a", false],
    ["*a*b*", "xbxaxb", true],
    ["*a*b", "ba", false],
    ["a\\*", "a*", true],
    ["a\\*", "ab", false],
    ["a/**/b", "a/x/b", false],
    [`${"*a".repeat(200)}b`, "a".repeat(250), false],
  ];
  for (const [pattern, name, isMatch] of cases)
    assert.equal(matchesGlob(pattern, name, "/"), isMatch, `${pattern} ${name}`);
  assert.ok(matchesGlob("*.db.example.com", "a/b.db.example.com", "."));
  assert.ok(!matchesGlob("*.db.example.com", "a.b.db.example.com", "."));
});
