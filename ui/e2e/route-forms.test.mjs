import assert from "node:assert/strict";
import test from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { withCluster } from "./browser.mjs";
import { call, registerInMesh, until } from "./cluster/machines.mjs";
import { startEmpty } from "./cluster/others.mjs";
import { startSecured } from "./cluster/secured.mjs";
import { checkDialog } from "./dialogs.mjs";

/** Starts web and two versions of cart. `/version` responds with status 201 for v1, and 202 for v2. */
async function startCart(machines) {
  const { api, ui } = await startEmpty(machines);
  await api.put("/v1/config", { Kind: "service-defaults", Name: "cart", Protocol: "http" });
  let attempts = 0;
  for (const version of [1, 2]) {
    const port = 7_000 + version;
    machines.application(api.address, port, ({ url }) => {
      if (url === "/slow") return sleep(1_500, 200);
      if (url === "/flaky") return ++attempts % 2 === 1 ? 503 : 200;
      return 200 + version;
    });
    await registerInMesh(api, { name: "cart", id: `cart-${version}`, port, Meta: { version: `v${version}` } });
  }
  await registerInMesh(api, { name: "web", port: 7_001, upstreams: { cart: 7_101 } });
  const callCart = (path) => call(api.address, 7_101, path);
  await until("web reaches cart", async () => (await callCart("/version")) > 200);
  return { api, ui, callCart };
}

/** Opens a form on the routing tab, and returns its dialog. */
async function openForm(page, title) {
  await page.getByRole("button", { name: `${title}…` }).click();
  return page.getByRole("dialog");
}

async function save(dialog) {
  await dialog.getByRole("button", { name: "Save" }).click();
  await dialog.waitFor({ state: "detached" });
}

test("timeout and retry forms change what happens to requests, and preserve other fields", () =>
  withCluster(startCart, {}, async (page, ui, { api, callCart }) => {
    const defaults = { Kind: "service-defaults", Name: "cart", Protocol: "http", MaxInboundConnections: 99 };
    await api.put("/v1/config?wait-for-proxies=10s", { ...defaults, LocalRequestTimeoutMs: 500 });
    const reports = { Match: { HTTP: { PathPrefix: "/reports" } }, Destination: { PrefixRewrite: "/r" } };
    const router = { Kind: "service-router", Name: "cart", Routes: [reports], Meta: { "weft-applied-by": "mesh" } };
    await api.put("/v1/config?wait-for-proxies=10s", router);
    assert.equal(await callCart("/slow"), 504);

    await page.goto(`${ui}services/cart/routing`);
    let dialog = await openForm(page, "Timeouts");
    await dialog.getByLabel("Request timeout").fill("4");
    await dialog.getByText("is not a duration").waitFor();
    await dialog.getByLabel("Request timeout").fill("4s");
    await dialog.getByLabel("Timeout per attempt").fill("5s");
    await dialog.getByText(/The agent would refuse this.*PerTryTimeout/).waitFor();
    await dialog.getByLabel("Timeout per attempt").fill("");
    await dialog.getByText("all requests, timeout 4 s").waitFor();
    await dialog.getByText("managed by weft apply (mesh)").waitFor();
    await checkDialog(page);
    assert.deepEqual((await api.get("/v1/config/service-router/cart")).Routes, [reports]);
    await save(dialog);
    assert.equal(await callCart("/slow"), 200);
    assert.partialDeepStrictEqual(await api.get("/v1/config/service-defaults/cart"), {
      ...defaults,
      LocalRequestTimeoutMs: 4_000,
    });

    dialog = await openForm(page, "Retries");
    await dialog.getByLabel("Number of retries").fill("2");
    await dialog.getByText("Select a condition").waitFor();
    await dialog.getByLabel("gateway-error").check();
    const first = { Match: { HTTP: { PathExact: "/new" } } };
    await api.put("/v1/config", { ...router, Routes: [first, reports, { Destination: { RequestTimeout: "3s" } }] });
    await dialog.getByRole("button", { name: "Apply my values to the new version" }).click();
    await dialog.getByRole("region", { name: "service-router" }).waitFor();
    await checkDialog(page);
    await save(dialog);
    const stored = await api.get("/v1/config/service-router/cart");
    const Destination = { RequestTimeout: "3s", NumRetries: 2, RetryOn: ["gateway-error"] };
    assert.deepEqual([stored.Routes, stored.Meta], [[first, reports, { Destination }], router.Meta]);
    assert.deepEqual([await callCart("/flaky"), await callCart("/flaky")], [200, 200]);
  }));

test("split form creates subsets, does not overwrite a concurrent change, and warns of a canary", () =>
  withCluster(startCart, {}, async (page, ui, { api, callCart }) => {
    // Without change events, only check-and-set can detect the concurrent change.
    await page.route("**/v1/internal/ui/events*", () => {});
    await page.goto(`${ui}services/cart/routing`);
    let dialog = await openForm(page, "Traffic split");
    await dialog.getByLabel("v2").fill("100");
    await dialog.getByText("The weights add up to 200 %").waitFor();
    await dialog.getByLabel("all instances").fill("0");
    await dialog.getByText("100 % cart v2").waitFor();
    await checkDialog(page);
    await api.put("/v1/config", { Kind: "service-resolver", Name: "cart", ConnectTimeout: "3s" });
    await dialog.getByRole("button", { name: "Save" }).click();
    await dialog.getByRole("button", { name: "Apply my values to the new version" }).click();
    assert.equal((await api.send("GET", "/v1/config/service-splitter/cart")).status, 404);
    await save(dialog);
    for (let round = 0; round < 8; round++) assert.equal(await callCart("/version"), 202);
    assert.equal((await api.get("/v1/config/service-resolver/cart")).ConnectTimeout, "3s");

    await api.put("/v1/canary/start/cart", { To: "v1", Steps: [25, 100], Every: "30m" });
    await page.reload();
    dialog = await openForm(page, "Traffic split");
    await dialog.getByText("Saving other weights stops the canary").waitFor();
    await dialog.getByLabel("v1").fill("50");
    await dialog.getByLabel("v2").fill("50");
    await save(dialog);
    await until("the canary has stopped", async () => (await api.get("/v1/canary/status/cart")).State === "stopped");
  }));

test("forms need an HTTP protocol and write permission, and work in a namespace", () =>
  withCluster(startSecured, {}, async (page, ui, { api, openWith }) => {
    await api.put("/v1/namespace", { Name: "shop" });
    await registerInMesh(api, { name: "cart", port: 7_001, Namespace: "shop", Meta: { version: "1.2" } });
    const address = `${ui}services/shop%2Fcart/routing`;
    const rules = (policy) =>
      `node_prefix "" { policy = "read" } namespace "shop" { service_prefix "" { policy = "${policy}" } }`;
    await openWith(page, address, rules("read"));
    await page.getByText("but shop/cart uses tcp").waitFor();
    await api.put("/v1/config", { Kind: "service-defaults", Name: "cart", Namespace: "shop", Protocol: "http" });
    await page.getByText("Needs service:write on shop/cart").waitFor();

    await openWith(page, address, rules("write"));
    for (const timeout of ["20s", "30s"]) {
      const dialog = await openForm(page, "Timeouts");
      await dialog.getByLabel("Request timeout").fill(timeout);
      await save(dialog);
      const { Routes } = await api.get("/v1/config/service-router/cart?ns=shop");
      assert.deepEqual(
        Routes.map(({ Destination }) => Destination.RequestTimeout),
        [timeout],
      );
    }
    for (const weight of [10, 20]) {
      const dialog = await openForm(page, "Traffic split");
      await dialog.getByLabel("all instances").fill(String(100 - weight));
      await dialog.getByLabel("1-2").fill(String(weight));
      await save(dialog);
      assert.partialDeepStrictEqual((await api.get("/v1/config/service-splitter/cart?ns=shop")).Splits, [
        { Weight: 100 - weight },
        { Weight: weight, ServiceSubset: "1-2" },
      ]);
    }
    assert.deepEqual(await api.get("/v1/config/service-router"), []);
  }));
