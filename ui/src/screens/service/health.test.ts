import assert from "node:assert/strict";
import test from "node:test";

import type { ObservedProxy } from "../../data/observations";
import type { InstanceHealth } from "./health";
import { instanceRows } from "./health";

test("pod is matched to the proxy that its node's agent reports", () => {
  const Node = { Node: "n1-virtual", Address: "192.0.2.1", Meta: { "weft-cluster": "kubernetes" } };
  const instance = (Service: object) => ({ Node, Service, Checks: [] }) as unknown as InstanceHealth;
  const pod = instance({ ID: "a-web", Meta: { "pod-name": "a", "k8s-namespace": "shop" } });
  const sidecar = instance({ ID: "a-web-sidecar-proxy", Proxy: { DestinationServiceID: "a-web" } });
  const proxy = { Node: "n1", ID: "a-web-sidecar-proxy" } as ObservedProxy;
  const rows = instanceRows([pod], [sidecar], [proxy]);
  assert.deepEqual(
    rows.map((row) => [row.pod, row.agentNode, row.proxy]),
    [["shop/a", "n1", proxy]],
  );
});
