import assert from "node:assert/strict";
import test from "node:test";

import type { ObservedProxy } from "../../data/observations";
import { proxyFindings, proxyStatus, versionCounts } from "./proxy-state";

const proxy = (more: Partial<ObservedProxy>): ObservedProxy => ({
  Node: "n1",
  ID: "web-sidecar-proxy",
  Service: "web",
  CarriedBy: "",
  Listen: "",
  WantedIndex: 9,
  AppliedIndex: 9,
  SettledIndex: 9,
  BehindMillis: 0,
  IntentionsKnown: true,
  LeafSerial: "5d",
  LeafExpiresMillis: 2_000,
  Version: "0.1.0",
  UptimeSeconds: 1,
  Upstreams: [],
  Problems: [],
  ...more,
});
const shorts = (more: Partial<ObservedProxy>) => proxyFindings(proxy(more), 1_000).map((finding) => finding.short);

test("a proxy with the latest configuration has no findings", () => {
  assert.deepEqual(shorts({ BehindMillis: 2_000 }), []);
  assert.equal(proxyStatus([]), "passing");
});

test("critical findings are listed before warnings", () => {
  const Problems = [
    { Reason: "proxy.tracing", Detail: "the collector is unknown", Severity: "warning" },
    { Reason: "proxy.listen", Detail: "cannot listen", Severity: "critical" },
  ];
  assert.deepEqual(shorts({ Problems, BehindMillis: 8_000, IntentionsKnown: false }), [
    "cannot listen",
    "no intentions",
    "the collector is unknown",
    "8 s behind",
  ]);
});

test("lag finding distinguishes a lagging proxy from a lagging agent", () => {
  const text = (more: Partial<ObservedProxy>) =>
    proxyFindings(proxy({ BehindMillis: 8_000, ...more }), 1_000)[0]?.text ?? "";
  assert.match(text({ AppliedIndex: 7 }), /wants index 9, and has 7/);
  assert.match(text({ SettledIndex: 8 }), /only up to index 8/);
});

test("certificate and intention findings apply only to weft proxies", () => {
  assert.deepEqual(shorts({ CarriedBy: "envoy", LeafExpiresMillis: 0, IntentionsKnown: false }), []);
  assert.deepEqual(shorts({ LeafExpiresMillis: 0 }), ["no certificate"]);
  assert.deepEqual(shorts({ LeafExpiresMillis: 999 }), ["certificate expired"]);
});

test("versions are counted and sorted by frequency", () => {
  assert.deepEqual(
    versionCounts([
      proxy({ Version: "0.1.0" }),
      proxy({ Version: "0.2.0" }),
      proxy({ Version: "0.2.0" }),
      proxy({ Version: "" }),
    ]),
    [
      ["0.2.0", 2],
      ["0.1.0", 1],
    ],
  );
});
