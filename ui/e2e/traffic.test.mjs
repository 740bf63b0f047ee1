import assert from "node:assert/strict";
import test from "node:test";

import { withCluster, withPage } from "./browser.mjs";
import { call, registerInMesh, until } from "./cluster/machines.mjs";
import { startPair } from "./cluster/others.mjs";
import { paymentShares } from "./cluster/shop.mjs";

const focused = (page) => page.evaluate(() => document.activeElement.textContent);

test("config change is marked on the time axis", () =>
  withPage({}, async (page, ui, { api }) => {
    await api.put("/v1/config", paymentShares(79, 21));
    await page.goto(`${ui}traffic`);
    await page.locator("[data-box=payments]", { hasText: "v2" }).waitFor();
    await page.getByRole("link", { name: /v2 gets 21 %/ }).waitFor();
  }));

// Uses a new cluster, so that the time axis starts before the first call. On a slow machine, the shared shop
// cluster is too old for that.
test("selecting an earlier time shows the graph for that time", () =>
  withCluster(startPair, {}, async (page, ui) => {
    await page.goto(`${ui}traffic`);
    await page.locator("[data-box=cart]").waitFor();
    await page.getByRole("slider", { name: "Selected time" }).press("Home");
    await page.getByRole("heading", { name: /^The minute before/ }).waitFor();
    assert.match(page.url(), /\?at=\d+$/);
    await page.locator("[data-box=cart]").waitFor({ state: "detached" });
    await page.getByText(/^There is no data for the minute before/).waitFor();
    await page.getByRole("button", { name: "Back to now" }).click();
    await page.locator("[data-box=cart]").waitFor();
  }));

test("explicit deny is shown as denied, and a wildcard deny as refused", () =>
  withCluster(startPair, {}, async (page, ui, { api, client }) => {
    await api.put("/v1/config?wait-for-proxies=10s", {
      Kind: "service-intentions",
      Name: "cart",
      Sources: [{ Name: "guest", Action: "deny" }],
    });
    await registerInMesh(client, { name: "guest", port: 7_001, upstreams: { cart: 7_102 } });
    await until(
      "cart refuses guest",
      async () =>
        (await api.get("/v1/health/connect/cart?passing")).length > 0 && (await call(client.address, 7_102)) === 403,
    );
    for (let calls = 0; calls < 20; calls++) assert.equal(await call(client.address, 7_102), 403);
    await page.goto(`${ui}traffic?source=guest&destination=cart`);
    await page.getByRole("row", { name: "guest calls cart" }).getByText("all denied").waitFor();
    await page.locator(".labels").getByText("denied").waitFor();
    await page.getByText("Denied by an intention, as configured.").waitFor();
    assert.equal(await page.getByRole("button", { name: "Allow…" }).count(), 0);
    await api.put("/v1/config?wait-for-proxies=10s", {
      Kind: "service-intentions",
      Name: "cart",
      Sources: [
        { Name: "web", Action: "allow" },
        { Name: "*", Action: "deny" },
      ],
    });
    await until(
      "the call can be allowed",
      async () =>
        (await call(client.address, 7_102)) === 403 && page.getByRole("button", { name: "Allow…" }).isVisible(),
    );
    await page.getByRole("row", { name: "guest calls cart" }).getByText("all refused").waitFor();
    await page.locator(".labels").getByText("100 % refused").waitFor();
    await page.getByRole("complementary").getByText("100 %", { exact: true }).waitFor();
  }));

test("stopped call remains in the graph and the table", () =>
  withPage({}, async (page, ui, { api }) => {
    // Mock the report of a later minute without the call, so that the test does not have to wait for one.
    const minute = await api.get("/v1/internal/ui/traffic?window=1m");
    const json = {
      ...minute,
      FromMillis: minute.FromMillis + 60_000,
      Calls: minute.Calls.filter(({ Destination }) => Destination !== "currency"),
    };
    await page.route(/ui\/traffic\?window=1m/, (route) => route.fulfill({ json }));
    await page.goto(`${ui}traffic`);
    await page.locator(".labels").getByText("stopped").first().waitFor();
    await page.locator("[data-box=currency]").waitFor();
    await page
      .getByRole("row", { name: "api calls currency" })
      .getByText(/^stopped \d\d:\d\d$/)
      .waitFor();
  }));

test("traffic page shows outside clients, gateways and status codes", () =>
  withPage({}, async (page, ui) => {
    await page.goto(`${ui}traffic`);
    await page.locator("[data-box=edge]", { hasText: "API gateway" }).focus();
    await page.keyboard.press("ArrowLeft");
    assert.match(await focused(page), /^outside clients/);
    await page.getByRole("row", { name: "outside clients calls edge" }).getByText("200", { exact: true }).waitFor();
    await page.getByRole("row", { name: "api calls payments v2" }).getByText("500", { exact: true }).waitFor();
  }));

test("selecting a call opens a panel with its metrics, route and live requests", () =>
  withPage({}, async (page, ui) => {
    await page.goto(`${ui}traffic?status=failing`);
    await page.getByRole("link", { name: "api calls payments v2" }).focus();
    await page.keyboard.press("Enter");
    const panel = page.getByRole("complementary", { name: "api → payments" });
    await panel.getByText(/^v2 .* failed$/).waitFor();
    await panel.getByText("20 % v2").waitFor();
    assert.match(page.url(), /status=failing/);
    assert.equal(await focused(page), "api → payments");
    await panel.getByRole("button", { name: "Show requests live" }).click();
    await panel
      .getByRole("button", { name: /^GET \/items/ })
      .first()
      .click();
    await page
      .getByRole("dialog")
      .getByText(/(Answered|Failed) with status [25]00/)
      .waitFor();
    await page.keyboard.press("Escape");
    await panel.getByRole("button", { name: "Pause" }).click();
    const rows = await panel.getByRole("row").count();
    await page.waitForTimeout(1_500);
    assert.equal(await panel.getByRole("row").count(), rows);
    await page.keyboard.press("Escape");
    await panel.waitFor({ state: "detached" });
    assert.match(await focused(page), /^api.*payments v2$/);
  }));

test("narrow window hides the graph and opens a call in a dialog", () =>
  withPage({ width: 360 }, async (page, ui) => {
    await page.goto(`${ui}traffic`);
    await page.getByRole("link", { name: "web calls stock" }).click();
    await page
      .getByRole("dialog", { name: "web → stock" })
      .locator(".trouble")
      .getByText(/intention/)
      .first()
      .waitFor();
    assert.equal(await page.locator("[data-box]").count(), 0);
    await page.keyboard.press("Escape");
    await page.waitForURL(`${ui}traffic`);
  }));

test("traffic page falls back to the local agent's calls when the servers are down", () =>
  withCluster(
    async (machines) => startPair(machines).then((pair) => ({ ...pair, ui: pair.client.ui })),
    {},
    async (page, ui, { api }) => {
      await api.crash();
      await page.goto(`${ui}traffic`);
      await page.getByText("These are the calls of this agent, app-1, alone.").waitFor();
      await page.getByRole("link", { name: "web calls cart" }).waitFor();
    },
  ));
