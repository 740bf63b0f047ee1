import assert from "node:assert/strict";
import test from "node:test";

import { withCluster, withPage } from "./browser.mjs";
import { startEmpty } from "./cluster/others.mjs";

test("the secret of a new token is shown until it is saved", () =>
  withPage({}, async (page, ui) => {
    await page.goto(`${ui}acls`);
    await page.getByRole("link", { name: "New token" }).click();
    await page.getByLabel("Description").fill("deployments");
    await page.getByLabel("Name", { exact: true }).fill("read-shop");
    await page.keyboard.press("Enter");
    await page.getByRole("button", { name: "Remove policy read-shop" }).waitFor();
    // A typed name is included in the token even if Enter was not pressed.
    await page.getByLabel("Kind").selectOption("service");
    await page.getByLabel("Name", { exact: true }).fill("web");
    await page.getByRole("button", { name: "Create token" }).click();
    await page.getByRole("heading", { level: 1, name: "deployments" }).waitFor();
    const secret = page.getByLabel("Secret id");
    assert.match(await secret.inputValue(), /^[\da-f-]{36}$/);
    await page.getByRole("button", { name: "Remove service web" }).waitFor();
    await page.getByRole("link", { name: /^Tokens/ }).click();
    await page.getByRole("link", { name: "deployments" }).click();
    await secret.waitFor();
    await page.getByRole("button", { name: "I have saved it" }).click();
    assert.equal(await secret.count(), 0);
  }));

test("policy editor previews permissions and shows the line of an error", () =>
  withPage({}, async (page, ui) => {
    await page.goto(`${ui}acls/policies/create`);
    await page.getByLabel("Name", { exact: true }).fill("shop-writer");
    const rules = page.getByLabel("Rules");
    await rules.fill('service_prefix "" { policy = "read" }\nservice "web" {\n  policy = "write"\n}');
    await page.getByText(/reads all \d+; writes web/).waitFor();
    await rules.fill('service "web" {\n  policy = "reed"\n}');
    await page.getByRole("button", { name: "Create policy" }).click();
    await page.getByText(/column 12: Invalid service policy/).waitFor();
    await page.getByRole("button", { name: "Line 2" }).click();
    assert.equal(
      await rules.evaluate((field) => field.value.slice(field.selectionStart, field.selectionEnd)),
      '  policy = "reed"',
    );
    await page.keyboard.type('policy = "read"');
    await page.getByRole("button", { name: "Create policy" }).click();
    await page.getByRole("heading", { level: 1, name: "shop-writer" }).waitFor();
    await page.getByRole("button", { name: "Delete" }).click();
    await page.getByRole("dialog").getByRole("button", { name: "Delete" }).click();
    await page.waitForURL(`${ui}acls/policies`);
  }));

test("policy shows the warning about a star in a deny rule until a glob rule replaces it", () =>
  withPage({}, async (page, ui) => {
    const rules = (kind) => `service_prefix "" { policy = "read" }\n${kind} "pay*" { policy = "deny" }`;
    await page.goto(`${ui}acls/policies/create`);
    await page.getByText("Names, prefixes and patterns").click();
    await page.getByText("A matching pattern that denies always wins.").waitFor();
    await page.getByLabel("Name", { exact: true }).fill("no-payments");
    await page.getByRole("textbox", { name: "Rules" }).fill(rules("service"));
    await page.getByRole("button", { name: "Create policy" }).click();
    const warning = page.getByText('service "pay*" denies only names with a literal *');
    await warning.waitFor();
    await page.getByRole("textbox", { name: "Rules" }).fill(rules("service_glob"));
    await page
      .getByText(/reads \d+ of \d+, not payments/)
      .first()
      .waitFor();
    await page.getByRole("button", { name: "Save" }).click();
    await warning.waitFor({ state: "detached" });
  }));

test("concurrently modified policy is not overwritten", () =>
  withPage({}, async (page, ui, { api }) => {
    await page.goto(`${ui}acls/policies`);
    await page.getByRole("link", { name: "read-shop" }).click();
    await page.getByLabel("Description").fill("mine");
    const path = `/v1/acl/policy/${page.url().split("/").at(-1)}`;
    await api.put(path, { ...(await api.get(path)), Description: "theirs" });
    const save = page.getByRole("button", { name: "Save" });
    if (await save.isVisible()) await save.click({ timeout: 2_000 }).catch(() => undefined);
    await page.getByRole("heading", { name: "This policy was changed in the meantime" }).waitFor();
    await page.getByRole("button", { name: "Use the stored version" }).click();
    assert.equal(await page.getByLabel("Description").inputValue(), "theirs");
  }));

test("cloned role starts with the policies of the original", () =>
  withPage({}, async (page, ui) => {
    await page.goto(`${ui}acls/roles`);
    await page.getByRole("link", { name: "on-call" }).click();
    await page.getByRole("link", { name: "Clone" }).click();
    await page.getByRole("button", { name: "Remove policy read-shop" }).waitFor();
    await page.getByRole("button", { name: "Create role" }).click();
    await page.getByRole("heading", { level: 1, name: "on-call-copy" }).waitFor();
  }));

test("token page explains how to enable ACLs when they are disabled", () =>
  withCluster(startEmpty, {}, async (page, ui) => {
    await page.goto(`${ui}acls/tokens`);
    await page.getByRole("heading", { name: "Access control is off" }).waitFor();
    await page.getByText("enable_token_persistence").waitFor();
  }));
