import assert from "node:assert/strict";
import test from "node:test";

import { matchPath, parseAddress, slashed, url, withQuery } from "./paths";

const parse = (address: string) => {
  const { datacenter, path, query } = parseAddress("/ui/", "dc1", new URL(address, "http://localhost"));
  return [datacenter, path, query.toString()];
};

test("URL is split into datacenter, path and query", () => {
  assert.deepEqual(parse("/ui/dc1/services/web%2F1/instances?filter=a%20b"), [
    "dc1",
    "services/web%2F1/instances",
    "filter=a+b",
  ]);
  assert.deepEqual(parse("/ui/dc2/nodes"), ["dc2", "nodes", ""]);
  assert.deepEqual(parse("/ui/"), ["dc1", "", ""]);
  assert.deepEqual(parse("/ui/dc1"), ["dc1", "", ""]);
});

test("Consul UI URL formats are parsed", () => {
  const cases = [
    ["/ui/#/dc1/services?status=critical", "services", "status=critical"],
    ["/ui/~default/dc1/nodes", "nodes", ""],
    ["/ui/_default/~team/dc1/kv/app/", "kv/app/", ""],
    ["/ui/services/web", "services/web", ""],
  ];
  for (const [address = "", ...expected] of cases) assert.deepEqual(parse(address), ["dc1", ...expected], address);
});

test("namespace is parsed from the segment before the datacenter", () => {
  const namespace = (address: string) => parseAddress("/ui/", "dc1", new URL(address, "http://localhost")).namespace;
  assert.deepEqual(["/ui/dc1/nodes", "/ui/_default/~Shop/dc1/nodes", "/ui/~*/dc1/"].map(namespace), [
    "default",
    "shop",
    "*",
  ]);
});

test("path pattern extracts named, optional and wildcard parameters", () => {
  const cases: [string, string, Record<string, string> | undefined][] = [
    ["services", "services", {}],
    ["services", "services/", {}],
    ["services", "services/web", undefined],
    ["services/:name/:tab?", "services/web", { name: "web", tab: "" }],
    ["services/:name/:tab?", "services/a%2Fb/tags", { name: "a/b", tab: "tags" }],
    ["services/:name/:tab?", "services/web/instances/n1/web-1", undefined],
    ["kv/*key", "kv", { key: "" }],
    ["kv/*key", "kv/app/limits/", { key: "app/limits/" }],
    ["kv/*key", "kv/100%/x", { key: "100%/x" }],
  ];
  for (const [pattern, path, expected] of cases)
    assert.deepEqual(matchPath(pattern, path), expected, `${pattern} ${path}`);
});

test("values interpolated into URLs are percent-encoded", () => {
  assert.equal(url`/v1/kv/${slashed("app/a b?#")}?recurse=${"x&y"}`, "/v1/kv/app/a%20b%3F%23?recurse=x%26y");
  assert.equal(url`services/${"../<b>"}`, "services/..%2F%3Cb%3E");
  assert.equal(withQuery("/v1/x?window=1m", { until: 7, service: "", name: undefined }), "/v1/x?window=1m&until=7");
});
