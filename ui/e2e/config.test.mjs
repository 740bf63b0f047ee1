import assert from "node:assert/strict";
import test from "node:test";

import { withPage } from "./browser.mjs";
import { paymentShares } from "./cluster/shop.mjs";

const SPLITTER = "config/service-splitter/payments";
const shares = (v1, v2) => JSON.stringify(paymentShares(v1, v2));
const stored = (api) => api.get(`/v1/${SPLITTER}`);

test("entry editor previews the effect, and saving waits for the proxies", () =>
  withPage({}, async (page, ui, { api }) => {
    await page.goto(`${ui}config`);
    await page.getByRole("link", { name: "payments service-splitter" }).click();
    const text = page.getByLabel("Entry", { exact: true });
    await text.fill(shares(50, 40));
    await page.getByText("the sum of all split weights must be 100, not 90").waitFor();
    assert.ok(await page.getByRole("button", { name: "Save" }).isDisabled());
    await text.fill(shares(50, 50).slice(0, -1));
    await page.getByRole("button", { name: /^Line 1, column \d+: A closing } is missing/ }).waitFor();
    await text.fill(shares(50, 50));
    await page.getByText("Requests for payments, called by api").waitFor();
    await page.getByText("50 % payments v2: app-2/payments-2").waitFor();
    await page.getByRole("button", { name: "Save" }).click();
    await page.getByText(/Saved\. Applied to \d+ of \d+ prox/).waitFor();
    assert.equal((await stored(api)).Splits[1].Weight, 50);
  }));

test("concurrent edit shows a conflict and blocks saving until it is resolved", () =>
  withPage({}, async (page, ui, { api }) => {
    await page.goto(`${ui}${SPLITTER}`);
    const text = page.getByLabel("Entry", { exact: true });
    await text.fill(shares(50, 50));
    await api.put("/v1/config", shares(99, 1));
    await page.getByText("The entry was changed while you were editing it").waitFor();
    assert.equal(await text.inputValue(), shares(50, 50));
    assert.ok(await page.getByRole("button", { name: "Save" }).isDisabled());
    await page.getByRole("button", { name: "Keep my version" }).click();
    await page.getByRole("button", { name: "Save" }).click();
    await page.getByText(/Saved\. Applied to \d+ of \d+ prox/).waitFor();
    assert.equal((await stored(api)).Splits[0].Weight, 50);
  }));

test("save with an unknown outcome keeps the draft and offers to check the result", () =>
  withPage({}, async (page, ui) => {
    await page.goto(`${ui}${SPLITTER}`);
    const text = page.getByLabel("Entry", { exact: true });
    await text.fill(shares(50, 50));
    await page.getByText("50 % payments v2: app-2/payments-2").waitFor();
    // Simulate the response of a reverse proxy that cannot reach the agent.
    const isWrite = (url) => url.pathname === "/v1/config";
    await page.route(isWrite, (route) => route.fulfill({ status: 503 }));
    await page.getByRole("button", { name: "Save" }).click();
    await page.getByText("The change may have been saved. Check before you try again.").waitFor();
    assert.equal(await text.inputValue(), shares(50, 50));
    await page.getByRole("link", { name: "Overview", exact: true }).click();
    await page.getByRole("button", { name: "Stay" }).click();
    await page.unroute(isWrite);
    await page.getByRole("button", { name: "Look again" }).click();
    await page.getByText("It was not saved. Save it again.").waitFor();
    await page.getByRole("button", { name: "Save" }).click();
    await page.getByText(/Saved\. Applied to \d+ of \d+ prox/).waitFor();
  }));

test("entry is created from a template and deleted after a preview", () =>
  withPage({}, async (page, ui) => {
    await page.goto(`${ui}config/create`);
    await page.getByLabel("Kind").selectOption("service-defaults");
    await page.getByLabel("Name").fill("stock");
    await page.keyboard.press("Enter");
    await page.getByRole("heading", { level: 1, name: "service-defaults stock" }).waitFor();
    await page.getByRole("button", { name: "Create", exact: true }).click();
    await page.getByText(/Saved\. Applied to \d+ of \d+ prox/).waitFor();
    await page.getByRole("button", { name: "Delete…" }).click();
    await page.getByRole("dialog").getByText("No routes or intention decisions would change").waitFor();
    await page.getByRole("dialog").getByRole("button", { name: "Delete" }).click();
    await page.waitForURL(`${ui}config`);
    await page.getByRole("link", { name: "payments service-splitter" }).waitFor();
    assert.equal(await page.getByRole("link", { name: "stock service-defaults" }).count(), 0);
  }));

test("entries with problems are listed first, and the routing page groups a service's entries", () =>
  withPage({}, async (page, ui, { api }) => {
    await api.put("/v1/config", { Kind: "service-defaults", Name: "web", BalanceInboundConnections: "exact_balance" });
    await page.goto(`${ui}config`);
    await page.getByText("1 with problems").waitFor();
    assert.match(
      await page.getByRole("row").nth(1).innerText(),
      /web service-defaults\s+.*BalanceInboundConnections has no effect/,
    );
    await page.goto(`${ui}routing-config/payments`);
    await page.getByRole("link", { name: "payments v2" }).waitFor();
    await page.getByRole("region", { name: "service-splitter as JSON" }).waitFor();
    await page.getByText("Routes by path, method and header: none.").waitFor();
  }));
