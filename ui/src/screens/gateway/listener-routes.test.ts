import assert from "node:assert/strict";
import test from "node:test";

import { apiRoutes, commonHosts, ingressRoutes } from "./listener-routes";

const listener = { Name: "plain", Port: 80, Protocol: "http" };

test("route serves only the hosts that its listener also accepts", () => {
  assert.deepEqual(commonHosts("*", []), []);
  assert.deepEqual(commonHosts("shop.example", []), ["shop.example"]);
  assert.deepEqual(commonHosts("*.example", ["shop.example", "shop.test"]), ["shop.example"]);
  assert.deepEqual(commonHosts("shop.example", ["*.example"]), ["shop.example"]);
});

test("listener lists only its bound routes, including rewrites and redirects", () => {
  const route = {
    Kind: "http-route",
    Name: "shop",
    Rules: [
      { Filters: { URLRewrite: { Path: "/v2" } } },
      { Filters: { RequestRedirect: { Scheme: "https", FullPath: "/new" } } },
    ],
  };
  const routes = apiRoutes(listener, { Listeners: [{ Name: "plain", Routes: [route] }] }, [
    route,
    { ...route, Name: "lost" },
  ]);
  assert.deepEqual(
    routes.map(({ rules }) => rules.map(({ rewrite, redirect }) => rewrite ?? redirect)),
    [["/v2*", "https://*/new"]],
  );
});

test("ingress services without hosts get a default host", () => {
  const routes = ingressRoutes({
    ...listener,
    Services: [{ Name: "web" }, { Name: "shop/cart" }, { Name: "api", Hosts: ["api.example"] }],
  });
  assert.deepEqual(
    routes.flatMap(({ hosts }) => hosts),
    ["web.ingress.*", "cart.ingress.shop.*", "api.example"],
  );
});
