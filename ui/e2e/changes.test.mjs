import assert from "node:assert/strict";
import test from "node:test";

import { withCluster, withPage } from "./browser.mjs";
import { startEmpty } from "./cluster/others.mjs";
import { paymentShares } from "./cluster/shop.mjs";

const SPLITTER = "/v1/config/service-splitter/payments";

/**
 * Routes half of the requests to payments v2, writes the `later` entries, and opens the dialog that reverts the
 * first change.
 */
const openChange = async (page, ui, api, ...later) => {
  await api.put("/v1/config", paymentShares(50, 50));
  const { ModifyIndex } = await api.get(SPLITTER);
  for (const entry of later) await api.put("/v1/config", entry);
  await page.goto(`${ui}changes?index=${ModifyIndex}`);
  await page.getByRole("button", { name: "Undo…" }).click();
  return page.getByRole("dialog", { name: "Undo the change of service-splitter payments" });
};

test("undoing a change shows a preview and then reverts the entry", () =>
  withPage({}, async (page, ui, { api }) => {
    const dialog = await openChange(page, ui, api);
    await dialog
      .getByText("Requests to payments would go 80 % to v1, 20 % to v2, now 50 % to v1, 50 % to v2.")
      .waitFor();
    await dialog.getByRole("button", { name: "Undo" }).click();
    await page.getByText(/The change is undone\. Applied to \d+ of \d+ prox/).waitFor();
    assert.deepEqual((await api.get(SPLITTER)).Splits, paymentShares(80, 20).Splits);
    // The list is paused while the pointer is over it, which depends on the position of the closed dialog.
    const newer = page.getByText(/^Show \d+ newer change/);
    const changed = page.getByRole("button", { name: /service-splitter payments: v1 gets 80 % \(was 50 %\)/ });
    await newer.or(changed).first().waitFor();
    if (await newer.isVisible()) await newer.click();
    await changed.first().waitFor();
  }));

test("change that was followed by another one offers to restore the earlier version", () =>
  withPage({}, async (page, ui, { api }) => {
    const dialog = await openChange(page, ui, api, paymentShares(40, 60));
    await dialog.getByText("This change cannot be undone on its own").waitFor();
    await dialog.getByText("would go 80 % to v1, 20 % to v2, now 40 % to v1, 60 % to v2.").waitFor();
    await dialog.getByRole("button", { name: "Restore" }).click();
    await page.getByText(/service-splitter payments is restored\. Applied to \d+ of \d+ prox/).waitFor();
    assert.deepEqual((await api.get(SPLITTER)).Splits, paymentShares(80, 20).Splits);
  }));

for (const [button, later] of [
  ["Undo", []],
  ["Restore", [paymentShares(40, 60)]],
]) {
  test(`${button} does not overwrite a concurrently modified entry`, () =>
    withPage({}, async (page, ui, { api }) => {
      const dialog = await openChange(page, ui, api, ...later);
      // Inject a concurrent write between the click and the request that it triggers.
      await page.route("**/config?wait-for-proxies*", async (route) => {
        await api.put("/v1/config", paymentShares(99, 1));
        await route.continue();
      });
      await dialog.getByRole("button", { name: button }).click();
      await dialog.getByRole("heading", { name: "It was changed in the meantime" }).waitFor();
      assert.equal((await api.get(SPLITTER)).Splits[0].Weight, 99);
    }));
}

test("undo reverts all entries of a transaction, in their namespaces", () =>
  withCluster(startEmpty, {}, async (page, ui, { api }) => {
    const defaults = (Namespace, Protocol) => ({ Kind: "service-defaults", Name: "db", Namespace, Protocol });
    await api.put("/v1/namespace", { Name: "shop" });
    await api.put("/v1/config", defaults("shop", "http"));
    await api.put(
      "/v1/txn/config",
      ["shop", "default"].map((name) => ({ Verb: "set", Entry: defaults(name, "grpc") })),
    );
    const { ModifyIndex } = await api.get("/v1/config/service-defaults/db");
    await page.goto(`${ui.replace("/ui/", "/ui/~shop/")}changes?index=${ModifyIndex}`);
    await page.getByRole("button", { name: "Undo…" }).click();
    const dialog = page.getByRole("dialog");
    await dialog.getByRole("heading", { name: "Restore service-defaults shop/db" }).waitFor();
    await dialog.getByRole("heading", { name: "Delete service-defaults db" }).waitFor();
    await dialog.getByRole("button", { name: "Undo" }).click();
    await page.getByText("The change is undone.").waitFor();
    assert.equal((await api.get("/v1/config/service-defaults/db?ns=shop")).Protocol, "http");
    assert.deepEqual(await api.get("/v1/config/service-defaults"), []);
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
