import assert from "node:assert/strict";
import test from "node:test";

import { withPage } from "./browser.mjs";
import { paymentShares } from "./cluster/shop.mjs";

const SPLITTER = "/v1/config/service-splitter/payments";

/** Routes half of the requests to payments v2, then opens the dialog that reverts this change. */
const openChange = async (page, ui, api) => {
  await api.put("/v1/config", paymentShares(50, 50));
  await page.goto(`${ui}changes?index=${(await api.get(SPLITTER)).ModifyIndex}`);
  await page.getByRole("button", { name: "Restore the previous version…" }).click();
  return page.getByRole("dialog", { name: "Restore service-splitter payments" });
};

test("restoring a config entry shows a preview and then reverts the entry", () =>
  withPage({}, async (page, ui, { api }) => {
    const dialog = await openChange(page, ui, api);
    await dialog
      .getByText("Requests to payments would go 80 % to v1, 20 % to v2, now 50 % to v1, 50 % to v2.")
      .waitFor();
    await dialog.getByRole("button", { name: "Restore" }).click();
    await page.getByText(/service-splitter payments is restored\. Applied to \d+ of \d+ prox/).waitFor();
    assert.deepEqual((await api.get(SPLITTER)).Splits, paymentShares(80, 20).Splits);
    // The list is paused while the pointer is over it, which depends on the position of the closed dialog.
    const newer = page.getByText(/^Show \d+ newer change/);
    const changed = page.getByRole("button", { name: /service-splitter payments: v1 gets 80 % \(was 50 %\)/ });
    await newer.or(changed).first().waitFor();
    if (await newer.isVisible()) await newer.click();
    await changed.first().waitFor();
  }));

test("restore does not overwrite a concurrently modified entry", () =>
  withPage({}, async (page, ui, { api }) => {
    const dialog = await openChange(page, ui, api);
    // Inject a concurrent write between the click and the request that it triggers.
    await page.route("**/v1/config?wait-for-proxies*", async (route) => {
      await api.put("/v1/config", paymentShares(99, 1));
      await route.continue();
    });
    await dialog.getByRole("button", { name: "Restore" }).click();
    await dialog.getByRole("heading", { name: "It was changed in the meantime" }).waitFor();
    assert.equal((await api.get(SPLITTER)).Splits[0].Weight, 99);
  }));

test("change log filters by kind and text and stores the filters in the URL", () =>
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
