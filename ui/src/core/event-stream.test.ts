import assert from "node:assert/strict";
import test from "node:test";

import { EventParser } from "./event-stream";

test("events are parsed regardless of chunk boundaries", () => {
  const text =
    'event: hello\ndata: {"Node":"s1"}\n\n:\n\nevent: change\r\ndata: {"Topic":"kv",\r\ndata: "Index":7}\r\n\r\n';
  const expected = [
    { name: "hello", data: '{"Node":"s1"}' },
    { name: "change", data: '{"Topic":"kv",\n"Index":7}' },
  ];
  assert.deepEqual(new EventParser().push(text), expected);
  const parser = new EventParser();
  assert.deepEqual(
    Array.from(text).flatMap((letter) => parser.push(letter)),
    expected,
  );
});

test("unterminated event over the size limit is rejected", () => {
  assert.throws(() => new EventParser().push("x".repeat(1_000_001)), /without an end/);
});
