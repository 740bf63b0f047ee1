import assert from "node:assert/strict";
import test from "node:test";

import { entryText, ownerWarnings } from "../config/config-entry";
import { mergedRoutes } from "../service/routes";
import {
  CATCH_ALL,
  durationMillis,
  editRetries,
  editSplit,
  editTimeouts,
  localTimeout,
  routeChoices,
  splitTargets,
  type EditResult,
  type ServiceRouting,
} from "./route-edits";

const routing = (more: Partial<ServiceRouting> = {}): ServiceRouting => ({
  name: "cart",
  chain: [],
  versions: [],
  ...more,
});
const entry = (kind: string, fields: object) => ({ Kind: `service-${kind}`, Name: "cart", ...fields });
const router = (...Routes: object[]) => entry("router", { Routes });
/** Returns the entries as they are sent to the agent. */
const written = (result: EditResult): unknown =>
  typeof result === "string" ? result : result.map((one) => JSON.parse(entryText(one)) as unknown);

const REPORTS = { Match: { HTTP: { PathPrefix: "/reports" } }, Destination: { RequestHeaders: { Set: { a: "b" } } } };
const keyOfFirst = (state: ServiceRouting) => routeChoices(state)[0]?.value ?? "";

test("durations need a unit", () => {
  assert.deepEqual(["", "500ms", "1m30s", "1.5 s"].map(durationMillis), [0, 500, 90_000, 1_500]);
  for (const text of ["30", "-1s", "soon", "5sec"]) assert.ok(Number.isNaN(durationMillis(text)), text);
  assert.match(written(editTimeouts(routing(), CATCH_ALL, { IdleTimeout: "30" })) as string, /not a duration/);
});

test("a timeout creates the router, in the namespace of the service", () => {
  assert.deepEqual(written(editTimeouts(routing({ name: "shop/cart" }), CATCH_ALL, { RequestTimeout: "1m" })), [
    { ...router({ Destination: { RequestTimeout: "60s" } }), Namespace: "shop" },
  ]);
});

test("a timeout preserves the other fields and routes", () => {
  const more = { Meta: { team: "a" }, Future: 1 };
  const state = routing({ router: { ...router(REPORTS), ...more } });
  assert.deepEqual(written(editTimeouts(state, keyOfFirst(state), { IdleTimeout: "2s" })), [
    { ...router({ ...REPORTS, Destination: { ...REPORTS.Destination, IdleTimeout: "2s" } }), ...more },
  ]);
  assert.deepEqual(written(editTimeouts(state, CATCH_ALL, { IdleTimeout: "2s" })), [
    { ...router(REPORTS, { Destination: { IdleTimeout: "2s" } }), ...more },
  ]);
});

test("an existing catch-all route is edited, and hides the routes after it", () => {
  const all = { Match: { HTTP: { PathPrefix: "/" } }, Destination: { RequestTimeout: "1m0s" } };
  const state = routing({ router: router(all, REPORTS) });
  assert.deepEqual(routeChoices(state), [{ value: CATCH_ALL, label: "all requests" }]);
  assert.deepEqual(written(editTimeouts(state, CATCH_ALL, { RequestTimeout: "60s" })), []);
  assert.deepEqual(written(editTimeouts(state, CATCH_ALL, { RequestTimeout: "" })), [
    router({ ...all, Destination: {} }, REPORTS),
  ]);
  const chain = [5, 0].map((TimeoutMillis) => ({ Matches: "all requests", TimeoutMillis, Shares: [] }));
  assert.deepEqual(mergedRoutes(chain), chain.slice(0, 1));
});

test("edits follow a route that has moved, and fail if it was deleted", () => {
  const key = keyOfFirst(routing({ router: router(REPORTS) }));
  const other = { Match: { HTTP: { PathExact: "/a" } } };
  assert.deepEqual(written(editRetries(routing({ router: router(other, REPORTS) }), key, { "on:5xx": "on" })), [
    router(other, { ...REPORTS, Destination: { ...REPORTS.Destination, RetryOn: ["5xx"] } }),
  ]);
  assert.match(written(editRetries(routing({ router: router(other) }), key, {})) as string, /no longer exists/);
});

test("a lower timeout of the called proxy is raised, unless the user has edited it", () => {
  const own = routing({ defaults: entry("defaults", { Protocol: "http", LocalRequestTimeoutMs: 5_000 }) });
  const route = router({ Destination: { RequestTimeout: "60s" } });
  assert.deepEqual(written(editTimeouts(own, CATCH_ALL, { RequestTimeout: "60s" })), [
    route,
    entry("defaults", { Protocol: "http", LocalRequestTimeoutMs: 60_000 }),
  ]);
  const kept = { RequestTimeout: "60s", LocalRequestTimeoutMs: "5s" };
  assert.deepEqual(written(editTimeouts(own, CATCH_ALL, kept)), [route]);
  assert.equal(localTimeout(own, CATCH_ALL, kept).lowerMillis, 5_000);
  assert.equal(localTimeout(own, CATCH_ALL, { RequestTimeout: "60s", PerTryTimeout: "2s" }).isRaised, false);
  assert.deepEqual(written(editTimeouts({ ...own, router: route }, CATCH_ALL, {})), []);

  const mesh = (limit: number) =>
    routing({ proxyDefaults: { Kind: "proxy-defaults", Name: "global", Config: { local_request_timeout_ms: limit } } });
  assert.deepEqual(written(editTimeouts(mesh(5_000), CATCH_ALL, { RequestTimeout: "60s" })), [
    route,
    entry("defaults", { LocalRequestTimeoutMs: 60_000 }),
  ]);
  assert.deepEqual(written(editTimeouts(mesh(0), CATCH_ALL, { RequestTimeout: "60s" })), [route]);
});

test("the timeout of the resolver survives the first route and the first split", () => {
  const state = routing({
    resolver: entry("resolver", { RequestTimeout: "7s", Subsets: { v1: {} } }),
    chain: [{ Matches: "all requests", TimeoutMillis: 7_000 }],
  });
  assert.deepEqual(written(editRetries(state, CATCH_ALL, { "on:reset": "on" })), [
    router({ Destination: { RequestTimeout: "7s", RetryOn: ["reset"] } }),
  ]);
  assert.deepEqual(written(editSplit(state, { "cart ": "90", "cart v1": "10" })), [
    entry("splitter", { Splits: [{ Weight: 90 }, { Weight: 10, ServiceSubset: "v1" }] }),
    router({ Destination: { RequestTimeout: "7s" } }),
  ]);
});

test("retries keep the conditions that the form does not offer", () => {
  const Destination = { RetryOn: ["cancelled"], RetryOnConnectFailure: true, NumRetries: 2 };
  const state = routing({ router: router({ Destination }) });
  assert.deepEqual(written(editRetries(state, CATCH_ALL, {})), []);
  assert.deepEqual(
    written(editRetries(state, CATCH_ALL, { "on:connect-failure": "", RetryOnStatusCodes: "409, 429" })),
    [router({ Destination: { RetryOn: ["cancelled"], NumRetries: 2, RetryOnStatusCodes: [409, 429] } })],
  );
});

test("retries that would have no effect, or the opposite effect, are rejected", () => {
  const problem = (edits: Record<string, string>) => written(editRetries(routing(), CATCH_ALL, edits)) as string;
  assert.match(problem({ NumRetries: "3" }), /Select a condition/);
  assert.match(problem({ NumRetries: "0", "on:5xx": "on" }), /at least 1/);
  assert.match(problem({ RetryOnStatusCodes: "503 600" }), /"600"/);
});

test("weights must add up to 100, and splits keep their other fields", () => {
  const first = { Weight: 100, ServiceSubset: "v1", RequestHeaders: { Set: { a: "b" } } };
  const HashPolicies = [{ SourceIP: true }];
  const state = routing({
    splitter: entry("splitter", { Splits: [first], HashPolicies }),
    resolver: entry("resolver", { Subsets: { v1: {}, v2: {}, v3: {}, v4: {} } }),
  });
  assert.match(written(editSplit(state, { "cart v2": "10" })) as string, /add up to 110 %/);
  for (const text of ["-5", "1e2", "0.001"])
    assert.match(written(editSplit(state, { "cart v2": text })) as string, /number/);
  assert.deepEqual(written(editSplit(state, { "cart v1": "", "cart v2": "66.67", "cart v3": "33.33" })), [
    entry("splitter", {
      Splits: [
        { ...first, Weight: 0 },
        { Weight: 66.67, ServiceSubset: "v2" },
        { Weight: 33.33, ServiceSubset: "v3" },
      ],
      HashPolicies,
    }),
  ]);
});

test("a weight for a version creates its subset", () => {
  const Subsets = { stable: { Filter: "Service.Meta.version == v1" } };
  const state = routing({
    resolver: entry("resolver", { DefaultSubset: "stable", Subsets }),
    versions: ["v1", "V2.1"],
  });
  assert.deepEqual(
    splitTargets(state).map(({ label }) => label),
    ["default subset (stable)", "stable", "v2-1"],
  );
  assert.deepEqual(written(editSplit(state, { "cart ": "90", "cart v2-1": "10" })), [
    entry("splitter", { Splits: [{ Weight: 90 }, { Weight: 10, ServiceSubset: "v2-1" }] }),
    entry("resolver", {
      DefaultSubset: "stable",
      Subsets: { ...Subsets, "v2-1": { Filter: 'Service.Meta.version == "V2.1"' } },
    }),
  ]);
});

test("the owner of an entry is named", () => {
  const warning = (Meta: object) => ownerWarnings(entry("router", { Meta })).join();
  assert.match(warning({ "weft-applied-by": "mesh" }), /weft apply \(mesh\)/);
  assert.match(warning({ "weft-applied-by": "container-labels" }), /container labels/);
  assert.match(
    warning({ "external-source": "kubernetes", "weft-resource": "HTTPRoute a/b" }),
    /Kubernetes \(HTTPRoute/,
  );
  assert.equal(warning({ team: "a" }), "");
});
