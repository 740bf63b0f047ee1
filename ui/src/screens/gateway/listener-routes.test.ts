import assert from "node:assert/strict";
import test from "node:test";

import { apiRoutes, commonHosts, ingressRoutes } from "./listener-routes";

const listener = { Name: "plain", Port: 80, Protocol: "http" };

test("a route serves the hosts that its listener accepts, too", () => {
  assert.deepEqual(commonHosts("*", []), []);
  assert.deepEqual(commonHosts("shop.example", []), ["shop.example"]);
  assert.deepEqual(commonHosts("*.example", ["shop.example", "shop.test"]), ["shop.example"]);
  assert.deepEqual(commonHosts("shop.example", ["*.example"]), ["shop.example"]);
});

test("a listener has only the routes that are bound to it, with their rewrites and redirects", () => {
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

test("services of an ingress gateway have default hosts", () => {
  const routes = ingressRoutes({
    ...listener,
    Services: [{ Name: "web" }, { Name: "shop/cart" }, { Name: "api", Hosts: ["api.example"] }],
  });
  assert.deepEqual(
    routes.flatMap(({ hosts }) => hosts),
    ["web.ingress.*", "cart.ingress.shop.*", "api.example"],
  );
});
