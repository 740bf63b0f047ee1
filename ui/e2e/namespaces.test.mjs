import assert from "node:assert/strict";
import test from "node:test";

import { withCluster } from "./browser.mjs";
import { registerInMesh } from "./cluster/machines.mjs";
import { startEmpty } from "./cluster/others.mjs";

test("namespace selected in the header is kept in the URL", () =>
  withCluster(startEmpty, {}, async (page, ui, { api }) => {
    const choice = page.getByRole("combobox", { name: "Namespace" });
    const service = (name) =>
      page
        .getByRole("main")
        .getByRole("link", { name: new RegExp(`^${name}\\b`) })
        .first();
    await registerInMesh(api, { name: "db", port: 7_001 });
    await page.goto(`${ui}services`);
    await service("db").waitFor();
    assert.equal(await choice.count(), 0);

    await api.put("/v1/namespace", { Name: "shop" });
    await registerInMesh(api, { name: "db", id: "db-1", port: 7_002, Namespace: "shop" });
    await choice.selectOption("all namespaces");
    await Promise.all([service("db").waitFor(), service("shop/db").waitFor()]);
    await choice.selectOption("shop");
    await service("db").waitFor({ state: "detached" });
    await service("shop/db").click();
    assert.match(page.url(), /\/ui\/~shop\/dc1\/services\/shop%2Fdb/);
    await page.getByRole("link", { name: "Instances" }).click();
    await service("shop/db-1").click();
    await page.getByRole("heading", { name: "shop/db-1" }).waitFor();

    await page.getByRole("link", { name: "Intentions" }).first().click();
    await page.getByRole("link", { name: "New intention" }).click();
    const names = page.getByPlaceholder("service or *");
    await names.first().fill("db");
    await names.last().fill("shop/db");
    await page.getByRole("button", { name: /^(Save|Create)/ }).click();
    await page.getByRole("link", { name: "db → shop/db" }).waitFor();
    const { Sources } = await api.get("/v1/config/service-intentions/db?ns=shop");
    assert.deepEqual(
      Sources.map(({ Name, Namespace }) => [Name, Namespace]),
      [["db", "default"]],
    );
  }));
