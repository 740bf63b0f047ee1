import assert from "node:assert/strict";
import test from "node:test";

import { withPage } from "./browser.mjs";
import { paymentShares } from "./cluster/shop.mjs";

const SPLITTER = "config/service-splitter/payments";
const shares = (v1, v2) => JSON.stringify(paymentShares(v1, v2));
const stored = (api) => api.get(`/v1/${SPLITTER}`);

test("an entry shows its effect before it is saved, and waits for the proxies", () =>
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

test("a lost race shows both versions, and overwrites nothing by itself", () =>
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

test("without the agent, the text stays, and the outcome of a write is looked up", () =>
  withPage({}, async (page, ui) => {
    await page.goto(`${ui}${SPLITTER}`);
    const text = page.getByLabel("Entry", { exact: true });
    await text.fill(shares(50, 50));
    await page.getByText("50 % payments v2: app-2/payments-2").waitFor();
    // As a gateway between browser and agent answers.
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

test("an entry is created from an example, and deleted after a look at the effect", () =>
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

test("problems come first, and routing shows a service's entries together", () =>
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
