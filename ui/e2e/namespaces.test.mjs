import assert from "node:assert/strict";
import test from "node:test";

import { withCluster } from "./browser.mjs";
import { registerInMesh } from "./cluster/machines.mjs";
import { startEmpty } from "./cluster/others.mjs";
import { startSecured } from "./cluster/secured.mjs";
import { checkDialog } from "./dialogs.mjs";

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

test("a namespace is created, edited, and deleted with its entries", () =>
  withCluster(startEmpty, {}, async (page, ui, { api }) => {
    const dialog = page.getByRole("dialog");
    const press = (name) => dialog.getByRole("button", { name, exact: true }).click();
    const choice = page.getByRole("combobox", { name: "Namespace" });
    await page.goto(`${ui}namespaces`);
    await page.getByRole("button", { name: "New namespace" }).click();
    await dialog.getByLabel("Name").fill("my shop");
    await dialog.getByText("Use 1 to 63 letters").waitFor();
    await dialog.getByLabel("Name").fill("default");
    await press("Create");
    await dialog.getByText("always exists").waitFor();
    await dialog.getByLabel("Name").fill("shop");
    await dialog.getByLabel("Key 1").fill("team");
    await dialog.getByLabel("Value 1").fill("a=b");
    await checkDialog(page);
    await press("Create");
    await choice.selectOption("shop");
    await page.waitForURL(/~shop\/dc1\/namespaces/);

    await page.getByRole("button", { name: "Edit shop" }).click();
    await dialog.getByLabel("Description").fill("The web shop");
    assert.deepEqual((await api.get("/v1/namespace/shop")).Meta, { team: "a=b" });
    await api.put("/v1/namespace/shop", { Meta: { team: "c" } });
    await press("Save");
    await press("Look again");
    await dialog.getByLabel("Description").fill("The web shop");
    await press("Save");
    await page.getByRole("cell", { name: "The web shop" }).waitFor();
    assert.deepEqual((await api.get("/v1/namespace/shop")).Meta, { team: "c" });

    await api.put("/v1/agent/service/register", { Name: "db", Namespace: "shop" });
    await api.put("/v1/config", { Kind: "service-defaults", Name: "db", Namespace: "shop", Protocol: "http" });
    await api.put("/v1/config", { Kind: "service-defaults", Name: "db", Protocol: "http" });
    const Sources = [{ Name: "web", Action: "allow" }];
    await api.put("/v1/config", { Kind: "service-intentions", Name: "db", Namespace: "shop", Sources });
    await page.getByRole("button", { name: "Delete shop" }).click();
    await dialog.getByText("cannot be deleted while it has instances").waitFor();
    await api.put("/v1/agent/service/deregister/db?ns=shop");
    await dialog.getByLabel("Type shop to confirm").fill("shop");
    assert.deepEqual(await dialog.getByRole("listitem").allInnerTexts(), [
      "service-defaults shop/db",
      "service-intentions shop/db",
    ]);
    await checkDialog(page);
    await press("Delete");
    await page.waitForURL(`${ui}namespaces`);
    await choice.waitFor({ state: "detached" });
    assert.equal((await api.send("GET", "/v1/namespace/shop")).status, 404);
    assert.equal((await api.get("/v1/config/service-defaults/db")).Protocol, "http");
  }));

test("namespaces page shows missing permissions, and a version without namespaces", () =>
  withCluster(startSecured, {}, async (page, ui, { api, openWith }) => {
    const dialog = page.getByRole("dialog");
    await openWith(page, `${ui}namespaces`, 'namespace "shop" { policy = "write" }');
    await page.getByText("Needs operator:write").waitFor();
    await page.getByRole("button", { name: "New namespace" }).click();
    await dialog.getByLabel("Name").fill("other");
    await page.keyboard.press("Enter");
    await dialog.getByText("Your token lacks operator:write").waitFor();
    await dialog.getByLabel("Name").fill("shop");
    await page.keyboard.press("Enter");
    await page.getByRole("link", { name: "shop" }).waitFor();
    assert.equal(await page.getByRole("button", { name: "Delete shop" }).count(), 0);

    await api.put("/v1/config", { Kind: "service-defaults", Name: "db", Namespace: "shop" });
    await openWith(page, `${ui}namespaces`, 'operator = "write" namespace "shop" { policy = "write" }');
    await page.getByRole("button", { name: "Delete shop" }).click();
    await dialog.getByLabel("Type shop to confirm").fill("shop");
    await dialog.getByRole("button", { name: "Delete" }).click();
    await page.getByText("Deleted the namespace shop").waitFor();

    await page.route("**/v1/namespaces", (route) => route.fulfill({ status: 404 }));
    await page.reload();
    await page.getByText("This cluster has no namespaces").waitFor();
    assert.equal(await page.getByRole("button", { name: "New namespace" }).count(), 0);
  }));
