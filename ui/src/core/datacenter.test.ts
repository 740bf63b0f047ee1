import assert from "node:assert/strict";
import test from "node:test";

import { DATACENTER_LIST, inDatacenter, isOfOtherAgent } from "./datacenter";

test("dc parameter is added only for a remote datacenter", () => {
  assert.equal(inDatacenter("/v1/kv/app/?keys", "dc1"), "/v1/kv/app/?keys");
  assert.equal(inDatacenter("/v1/kv/app/?keys", "dc 2"), "/v1/kv/app/?keys&dc=dc%202");
  assert.equal(inDatacenter(DATACENTER_LIST, "dc2"), DATACENTER_LIST);
});

test("agent endpoints are unavailable for a remote datacenter", () => {
  const cases = [
    ["/v1/agent/members", "dc1"],
    ["/v1/agent/members", "dc2"],
    ["/v1/catalog/nodes", "dc2"],
  ] as const;
  assert.deepEqual(
    cases.map(([path, wanted]) => isOfOtherAgent(path, wanted)),
    [false, true, false],
  );
});
