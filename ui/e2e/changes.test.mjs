import assert from "node:assert/strict";
import test from "node:test";

import { withPage } from "./browser.mjs";
import { paymentShares } from "./cluster/shop.mjs";

const SPLITTER = "/v1/config/service-splitter/payments";

/** Gives v2 of payments half of the requests, and opens the dialog that undoes it. */
const openChange = async (page, ui, api) => {
  await api.put("/v1/config", paymentShares(50, 50));
  await page.goto(`${ui}changes?index=${(await api.get(SPLITTER)).ModifyIndex}`);
  await page.getByRole("button", { name: "Restore the previous version…" }).click();
  return page.getByRole("dialog", { name: "Restore service-splitter payments" });
};

test("a config entry is restored after a look at what would change", () =>
  withPage({}, async (page, ui, { api }) => {
    const dialog = await openChange(page, ui, api);
    await dialog
      .getByText("Requests to payments would go 80 % to v1, 20 % to v2, now 50 % to v1, 50 % to v2.")
      .waitFor();
    await dialog.getByRole("button", { name: "Restore" }).click();
    await page.getByText(/service-splitter payments is restored\. Applied to \d+ of \d+ prox/).waitFor();
    assert.deepEqual((await api.get(SPLITTER)).Splits, paymentShares(80, 20).Splits);
    // The list does not move while the pointer is on it, which depends on where the dialog was.
    const newer = page.getByText(/^Show \d+ newer change/);
    const changed = page.getByRole("button", { name: /service-splitter payments: v1 gets 80 % \(was 50 %\)/ });
    await newer.or(changed).first().waitFor();
    if (await newer.isVisible()) await newer.click();
    await changed.first().waitFor();
  }));

test("an entry that was changed in the meantime is not overwritten", () =>
  withPage({}, async (page, ui, { api }) => {
    const dialog = await openChange(page, ui, api);
    // Another write gets there between the click and its request.
    await page.route("**/v1/config?wait-for-proxies*", async (route) => {
      await api.put("/v1/config", paymentShares(99, 1));
      await route.continue();
    });
    await dialog.getByRole("button", { name: "Restore" }).click();
    await dialog.getByRole("heading", { name: "It was changed in the meantime" }).waitFor();
    assert.equal((await api.get(SPLITTER)).Splits[0].Weight, 99);
  }));

test("changes are filtered by kind and text, and both are in the address", () =>
  withPage({}, async (page, ui, { api }) => {
    await api.put("/v1/config", paymentShares(63, 37));
    await api.put("/v1/acl/policy", { Name: "listed" });
    await page.goto(`${ui}changes`);
    await page.getByText("policy listed was created").waitFor();
    await page.getByRole("button", { name: "configuration" }).click();
    await page.getByText("policy listed was created").waitFor({ state: "detached" });
    await page.getByRole("searchbox").fill("init");
    await page.getByRole("button", { name: /v2 gets 37 %.*Initial Management Token/ }).waitFor();
    assert.match(page.url(), /\?kind=config-entry&filter=init$/);
  }));
