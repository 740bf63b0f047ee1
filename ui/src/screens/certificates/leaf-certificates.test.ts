import assert from "node:assert/strict";
import test from "node:test";

import type { ObservedProxy } from "../../data/observations";
import { leafCertificates, leafState, parseDuration, type LeafCertificate } from "./leaf-certificates";

const HOUR = 3_600_000;

test("certificates in use override issued ones, and rows are sorted by expiry", () => {
  const issued = (Node: string, Service: string, SerialNumber: string) => ({
    Node,
    Service,
    SerialNumber,
    ValidBefore: new Date(72 * HOUR).toISOString(),
    RootID: "a1",
  });
  const proxies = [
    { Node: "n1", Service: "web", LeafSerial: "5d", LeafExpiresMillis: 72 * HOUR },
    { Node: "n2", Service: "web", LeafSerial: "old", LeafExpiresMillis: 30 * HOUR },
    { Node: "n2", Service: "api", LeafSerial: "", LeafExpiresMillis: 0 },
    { Node: "n3", Service: "mesh-gateway", LeafSerial: "" },
  ] as ObservedProxy[];
  const rows = leafCertificates(proxies, {
    Since: "",
    Leaves: [issued("n1", "web", "5d"), issued("n2", "web", "new"), issued("n3", "native", "77")],
  });
  assert.deepEqual(
    rows.map((row) => [row.node, row.service, row.rootId, row.isUsed]),
    [
      ["n2", "web", "", true],
      ["n3", "native", "a1", false],
      ["n1", "web", "a1", true],
    ],
  );
});

test("certificate is marked late when its renewal is overdue", () => {
  const state = (hours: number) => leafState({ expiresMillis: hours * HOUR } as LeafCertificate, 72 * HOUR, 0);
  assert.deepEqual([0, 1, 32, 36, 72].map(state), ["expired", "late", "late", "valid", "valid"]);
  assert.equal(leafState({ expiresMillis: HOUR } as LeafCertificate, 0, 0), "valid", "without a known lifetime");
});

test("CA durations are parsed, and invalid text yields 0", () => {
  assert.deepEqual(["72h", "72h0m0s", "1h30m", "soon"].map(parseDuration), [72 * HOUR, 72 * HOUR, 1.5 * HOUR, 0]);
});
