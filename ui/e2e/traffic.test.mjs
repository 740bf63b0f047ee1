import assert from "node:assert/strict";
import test from "node:test";

import { withCluster, withPage } from "./browser.mjs";
import { call, registerInMesh, until } from "./cluster/machines.mjs";
import { startPair } from "./cluster/others.mjs";
import { paymentShares } from "./cluster/shop.mjs";

const focused = (page) => page.evaluate(() => document.activeElement.textContent);

test("a change is marked on the time axis", () =>
  withPage({}, async (page, ui, { api }) => {
    await api.put("/v1/config", paymentShares(79, 21));
    await page.goto(`${ui}traffic`);
    await page.locator("[data-box=payments]", { hasText: "v2" }).waitFor();
    await page.getByRole("link", { name: /v2 gets 21 %/ }).waitFor();
  }));

// With a cluster of its own, which is younger than the time axis. On a slow machine, the shop is not.
test("an earlier moment shows the graph as it was then", () =>
  withCluster(startPair, {}, async (page, ui) => {
    await page.goto(`${ui}traffic`);
    await page.locator("[data-box=cart]").waitFor();
    await page.getByRole("slider", { name: "Moment that is shown" }).press("Home");
    await page.getByRole("heading", { name: /^The minute before/ }).waitFor();
    assert.match(page.url(), /\?at=\d+$/);
    await page.locator("[data-box=cart]").waitFor({ state: "detached" });
    await page.getByRole("button", { name: "Back to now" }).click();
    await page.locator("[data-box=cart]").waitFor();
  }));

test("a call that is always refused reads 100 %", () =>
  withCluster(startPair, {}, async (page, ui, { api, client }) => {
    await api.put("/v1/config?wait-for-proxies=10s", { Kind: "service-intentions", Name: "cart", Sources: [{ Name: "guest", Action: "deny" }] });
    await registerInMesh(client, { name: "guest", port: 7_001, upstreams: { cart: 7_102 } });
    await until("cart refuses guest", async () => (await api.get("/v1/health/connect/cart?passing")).length > 0 && (await call(client.address, 7_102)) === 403);
    for (let calls = 0; calls < 20; calls++) assert.equal(await call(client.address, 7_102), 403);
    await page.goto(`${ui}traffic?source=guest&destination=cart`);
    await page.getByRole("row", { name: "guest calls cart" }).getByText("all refused").waitFor();
    await page.locator(".labels").getByText("100 % refused").waitFor();
    await page.getByRole("complementary").getByText("100 %", { exact: true }).waitFor();
  }));

test("a chosen call has its figures, route and live requests beside the graph", () =>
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
    await panel.getByRole("button", { name: /^GET \/items/ }).first().click();
    await page.getByRole("dialog").getByText(/(Answered|Failed) with status [25]00/).waitFor();
    await page.keyboard.press("Escape");
    await panel.getByRole("button", { name: "Pause" }).click();
    const rows = await panel.getByRole("row").count();
    await page.waitForTimeout(1_500);
    assert.equal(await panel.getByRole("row").count(), rows);
    await page.keyboard.press("Escape");
    await panel.waitFor({ state: "detached" });
    assert.match(await focused(page), /^api.*payments v2$/);
  }));

test("below 700 pixels, the list stands for the graph, and a call covers the page", () =>
  withPage({ width: 360 }, async (page, ui) => {
    await page.goto(`${ui}traffic`);
    await page.getByRole("link", { name: "web calls stock" }).click();
    await page.getByRole("dialog", { name: "web → stock" }).locator(".trouble").getByText(/intention/).first().waitFor();
    assert.equal(await page.locator("[data-box]").count(), 0);
    await page.keyboard.press("Escape");
    await page.waitForURL(`${ui}traffic`);
  }));

test("without servers, the agent's own calls are shown", () =>
  withCluster(async (machines) => startPair(machines).then((pair) => ({ ...pair, ui: pair.client.ui })), {}, async (page, ui, { api }) => {
    await api.crash();
    await page.goto(`${ui}traffic`);
    await page.getByText("These are the calls of this agent, app-1, alone.").waitFor();
    await page.getByRole("link", { name: "web calls cart" }).waitFor();
  }));
