import assert from "node:assert/strict";
import { test } from "node:test";

import { decodeValue, flagsOf, hexDump, isJsonValue, shortDuration, versionText } from "./key-value";

const textOf = (value: string | Buffer) => decodeValue(Buffer.from(value).toString("base64")).text;

test("value is editable only if a text field would preserve it", () => {
  assert.equal(decodeValue(null).text, "");
  assert.equal(textOf("Grüße 🧵\n\tx"), "Grüße 🧵\n\tx");
  // A leading byte order mark is part of the value.
  assert.equal(textOf("\ufeffa"), "\ufeffa");
  for (const value of [Buffer.from([0xff, 0xfe]), "a\0b", "a\rb", "a\r\nb\nc", "\x1b[0m"])
    assert.equal(textOf(value), undefined);
  const windows = decodeValue(Buffer.from("a\r\nb\r\n").toString("base64"));
  assert.deepEqual([windows.text, windows.lineEnd], ["a\nb\n", "\r\n"]);
});

test("objects and arrays count as JSON, but scalars do not", () => {
  assert.ok(isJsonValue('{ "text": "Sale" }') && isJsonValue(" [1]"));
  for (const text of ["12.50", "true", "{{ template }}", "[section]", ""]) assert.ok(!isJsonValue(text), text);
});

test("flags are parsed exactly, even when the key name contains 'Flags'", () => {
  assert.equal(
    flagsOf('[{"LockIndex":0,"Key":"a\\"Flags\\":1","Flags":18446744073709551615,"Value":null}]'),
    "18446744073709551615",
  );
  assert.equal(flagsOf('[\n  {\n    "Flags": 7'), "7");
});

test("hex dump has 16 bytes per row", () => {
  const [first, second, ...rest] = hexDump(Uint8Array.from([0, 65, ...new Array<number>(15).fill(255)])).split("\n");
  assert.equal(first, `0000  00 41${" ff".repeat(14)}  ·A${"·".repeat(14)}`);
  assert.match(second ?? "", /^0010 {2}ff {47}·$/);
  assert.equal(rest.length, 0);
});

test("text of a version shows attributes that the value alone would hide", () => {
  const text = (value: string, fields: object = {}) =>
    versionText({ ModifyIndex: 1, Deleted: false, Flags: 0, Value: btoa(value) || null, ...fields });
  assert.equal(text("red"), "red");
  assert.equal(text("red", { Flags: 7, TTL: "1h0m0s" }), "(TTL 1h, flags 7)\nred");
  assert.equal(text("a\r\nb"), "(CRLF line endings)\na\nb");
  assert.equal(text(""), "(empty)\n");
  assert.equal(text("", { Deleted: true }), "");
  assert.match(text("\xff"), /^\(binary, size 1\)\n0000 {2}ff/);
});

test("durations lose only their trailing zero units", () => {
  assert.deepEqual(["720h0m0s", "1h30m0s", "10m0s", "30s", "1m10s", "1h0m5s"].map(shortDuration), [
    "720h",
    "1h30m",
    "10m",
    "30s",
    "1m10s",
    "1h0m5s",
  ]);
});
