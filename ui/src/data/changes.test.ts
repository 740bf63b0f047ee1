import assert from "node:assert/strict";
import test from "node:test";

import { wordedChanges } from "./changes";
import type { CatalogChange } from "./observations";

const summaries = (more: Partial<CatalogChange>) =>
  wordedChanges([
    {
      Index: 1,
      AtMillis: 0,
      Kind: "config-entry",
      Name: "canary/shop",
      Node: "",
      AccessorID: "",
      Who: "",
      Summary: "",
      Before: null,
      After: null,
      ...more,
    },
  ]).map(({ Summary }) => Summary);
const running = {
  Name: "shop",
  Target: { ServiceSubset: "v2" },
  State: "running",
  Step: 1,
  Steps: [5, 50, 100],
  Share: 5,
  StartedAt: "1",
};

test("canary steps are summarized and bookkeeping updates are omitted", () => {
  const after = (more: object) => summaries({ Before: running, After: { ...running, ...more } });
  assert.deepEqual(summaries({ After: running }), ["the canary of shop has started: v2 gets 5 %"]);
  assert.deepEqual(after({ CountedUntil: 119_902_793, Pending: true, Since: "2" }), []);
  assert.deepEqual(after({ Step: 2, Share: 50 }), ["the canary of shop is at step 2 of 3: v2 gets 50 %"]);
  assert.deepEqual(after({ State: "failed", Message: "v2 has no healthy instance" }), [
    "the canary of shop has failed: v2 has no healthy instance",
  ]);
  assert.deepEqual(after({ StartedAt: "3" }), ["the canary of shop has started: v2 gets 5 %"]);
  assert.deepEqual(summaries({ Before: running }), ["the canary of shop was deleted"]);
});

test("field lists are reworded and other summaries are unchanged", () => {
  for (const [Summary, expected] of [
    [
      "node n1 was changed: Meta changed; TaggedAddresses changed",
      "node n1: the metadata and the tagged addresses changed",
    ],
    [
      "service-defaults web: Protocol is grpc, before http; MutualTLSMode is strict, before not set; 1 more",
      "service-defaults web: the protocol changed from http to grpc; the mutual TLS mode was set to strict; 1 more",
    ],
    ["web on n1 was changed: Port changed from 80 to 81", "web on n1: the port changed from 80 to 81"],
    ["web on n1 was changed: Port is not set, before 80", "web on n1: the port 80 was removed"],
    ["service-splitter web: v2 gets 25 %; v1 gets 75 %", "service-splitter web: v2 gets 25 %; v1 gets 75 %"],
  ] as const) {
    assert.deepEqual(summaries({ Name: "other", Summary }), [expected]);
  }
});
