import assert from "node:assert/strict";
import test from "node:test";

import { hasPlaceholder } from "./placeholders";

test("placeholders are distinguished from literal uppercase words", () => {
  for (const command of [
    "weft explain REASON",
    "weft explain call SOURCE db",
    "weft maint -service=ID",
    "weft kv put a @FILE",
    "curl host:PORT/",
    "weft join <address>",
    "weft services deregister -id=NAME-sidecar-proxy",
  ])
    assert.ok(hasPlaceholder(command), command);
  for (const command of [
    "weft explain call web db",
    "curl -X PUT localhost:8500",
    "top -o RES",
    "WEFT_HTTP_TOKEN=$TOKEN weft members",
    "kill -HUP 7",
    "weft force-leave VM1",
    `echo '{"Kind": "mesh"}'`,
  ])
    assert.ok(!hasPlaceholder(command), command);
});
