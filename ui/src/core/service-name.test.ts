import assert from "node:assert/strict";
import test from "node:test";

import { covers, withKeys, withoutKeys } from "./service-name";

test("withKeys qualifies names with their namespace and withoutKeys reverses it", () => {
  const upstreams = (own: string, other: string) => [
    { DestinationName: own },
    { DestinationName: other, DestinationNamespace: "default" },
  ];
  const rows = (prefix: string) => [
    {
      ID: `${prefix}web-1`,
      Service: `${prefix}web`,
      Namespace: "shop",
      Proxy: { DestinationServiceName: `${prefix}web`, Upstreams: upstreams(`${prefix}db`, "mail") },
    },
    { CheckID: "port", Name: "Port", ServiceName: `${prefix}web`, Namespace: "shop" },
    { SourceName: "web", SourceNS: "default", DestinationName: `${prefix}*`, DestinationNS: "shop" },
    { Name: "team/api", Meta: { Name: "a", Namespace: "b" } },
  ];
  assert.deepEqual(withKeys(rows("")), rows("shop/"));
  assert.deepEqual(withoutKeys(rows("shop/")), rows(""));
});

test("wildcard matches one namespace unless the namespace is also a wildcard", () => {
  const covered = (pattern: string) => ["db", "shop/db"].filter((key) => covers(pattern, key));
  assert.deepEqual(["*", "Shop/*", "*/*", "db"].map(covered), [["db"], ["shop/db"], ["db", "shop/db"], ["db"]]);
});
