import assert from "node:assert/strict";
import test from "node:test";

import { withBrowser, withCluster, withPage } from "./browser.mjs";
import { startEmpty, transact } from "./cluster/others.mjs";
import { accessibilityProblems, cutOffParts } from "./inspect.mjs";

const keepHistory = (api, Name) =>
  api.put("/v1/config", { Kind: "kv-history", Name, Prefix: `${Name}/`, MaxVersions: 10 });
const rawOf = async (api, key) => Buffer.from(await (await api.send("GET", `/v1/kv/${key}?raw`)).arrayBuffer());
const versionsOf = async (api, key) => (await api.get(`/v1/kv/${key}?history`)).Versions;
const historyOf = (page) => page.getByRole("region", { name: "History" });
const confirm = (page, name) => page.getByRole("dialog").getByRole("button", { name, exact: true }).click();

test("hint on a key without history leads to an entry that enables it", () =>
  withCluster(startEmpty, {}, async (page, ui, { api }) => {
    await api.put("/v1/kv/shop/color", "red");
    await page.goto(`${ui}kv/shop/color/edit`);
    await page.getByText("History is off for this key.").waitFor();
    await page.getByRole("link", { name: "write a kv-history entry for shop/" }).click();
    await page.getByRole("button", { name: "Create", exact: true }).click();
    await page.getByText(/^Saved\./).waitFor();
    await page.getByRole("link", { name: "Config entries" }).first().click();
    await page.getByRole("cell", { name: "10 versions of shop/…" }).waitFor();
    await page.goto(`${ui}kv/shop/color/edit`);
    await page.getByRole("link", { name: "Keeps 10 versions for 720h" }).waitFor();
    await page.getByLabel("Value", { exact: true }).fill("blue");
    await page.getByRole("button", { name: "Save" }).click();
    // The first value was written before history was enabled.
    await historyOf(page)
      .getByRole("button", { name: /^time unknown index \d+$/ })
      .waitFor();
  }));

test("history shows authors and diffs, and a restore brings back the bytes, flags and TTL", () =>
  withPage({ width: 360 }, async (page, ui, { api }) => {
    const [bytes, flags] = [Buffer.from([0x89, 0x50, 0xff]), "18446744073709551615"];
    await keepHistory(api, "kept");
    await api.put(`/v1/kv/kept/logo?flags=${flags}&ttl=1h`, bytes);
    await api.put("/v1/kv/kept/logo", "red");
    await api.put("/v1/kv/kept/logo", "blue");
    await page.goto(`${ui}kv/kept/logo/edit`);
    const versions = historyOf(page).getByRole("button", { name: /^\d\d:\d\d:\d\d Initial Management Token/ });
    await versions.first().click();
    assert.match(await page.getByRole("region", { name: "Difference" }).innerText(), /removed:\s+red[^]*added:\s+blue/);
    await versions.nth(2).click();
    assert.deepEqual([...(await cutOffParts(page)), ...(await accessibilityProblems(page))], []);
    await page.getByRole("button", { name: "Restore this version…" }).click();
    await page.getByRole("dialog").getByText("The key then expires in 1h.").waitFor();
    await confirm(page, "Restore");
    await page.getByText("Restored kept/logo").waitFor();
    await versions.nth(3).waitFor();
    assert.deepEqual(await rawOf(api, "kept/logo"), bytes);
    const answer = await (await api.send("GET", "/v1/kv/kept/logo")).text();
    assert.ok(answer.includes(flags), answer);
    assert.match(JSON.parse(answer)[0].TTL, /^1h/);
  }));

test("restore does not overwrite a concurrently modified key", () =>
  withPage({}, async (page, ui, { api }) => {
    await keepHistory(api, "kept");
    for (const value of ["one", "two"]) await api.put("/v1/kv/kept/race", value);
    const [, { ModifyIndex }] = await versionsOf(api, "kept/race");
    await page.goto(`${ui}kv/kept/race/edit?version=${ModifyIndex}`);
    await page.getByRole("button", { name: "Restore this version…" }).click();
    await page.route(
      (url) => url.searchParams.has("cas"),
      async (route) => {
        await api.put("/v1/kv/kept/race", "three");
        await route.continue();
      },
    );
    await confirm(page, "Restore");
    await page.getByRole("heading", { name: "It was changed in the meantime" }).waitFor();
    await page.getByRole("dialog").getByText("three").waitFor();
    assert.equal(String(await rawOf(api, "kept/race")), "three");
  }));

test("deleted key can be found by name and restored", () =>
  withPage({}, async (page, ui, { api }) => {
    await keepHistory(api, "kept");
    await api.put("/v1/kv/kept/gone/color", "red");
    await page.goto(`${ui}kv/kept/gone/color/edit`);
    await page.getByRole("link", { name: "Keeps 10 versions" }).waitFor();
    await page.getByRole("button", { name: "Delete" }).click();
    await page.getByText("It can be restored from its history.").waitFor();
    await confirm(page, "Delete");
    await historyOf(page)
      .getByRole("button", { name: /deleted, index/ })
      .waitFor();
    await page.goto(`${ui}kv/kept/gone/`);
    await page.getByLabel("Key below kept/gone/").fill("color");
    await page.keyboard.press("Enter");
    await page.getByRole("button", { name: "Restore the key…" }).click();
    await confirm(page, "Restore");
    assert.equal(await page.getByLabel("Value", { exact: true }).inputValue(), "red");
  }));

test("history is purged with a key, with a folder, and after a deletion", () =>
  withPage({}, async (page, ui, { api }) => {
    const keys = ["kept/secret", "kept/secrets/a", "kept/leaked"];
    await keepHistory(api, "kept");
    for (const key of keys) await api.put(`/v1/kv/${key}`, "hunter2");
    await api.delete("/v1/kv/kept/leaked");

    await page.goto(`${ui}kv/kept/secret/edit`);
    await page.getByRole("link", { name: "Keeps 10 versions" }).waitFor();
    await page.getByRole("button", { name: "Delete" }).click();
    await page.getByLabel("Also purge its history").check();
    await confirm(page, "Delete");
    await page.getByText("Deleted kept/secret and its history").waitFor();

    await page.goto(`${ui}kv/kept/secrets/`);
    await page.getByRole("button", { name: "Delete folder…" }).click();
    await page.getByLabel("Also purge their history").check();
    await confirm(page, "Delete");
    await page.getByText("Deleted kept/secrets/ and its history").waitFor();

    await page.goto(`${ui}kv/kept/leaked/edit`);
    await page.getByRole("button", { name: "Purge history…" }).click();
    await confirm(page, "Purge");
    await page.getByText("No versions are stored.").waitFor();
    for (const key of keys) assert.deepEqual(await versionsOf(api, key), [], key);
  }));

test("token that may only read a key sees the permission that its history needs", () =>
  withPage({}, async (_, ui, { api }) => {
    await keepHistory(api, "kept");
    for (const value of ["earlier", "latest"]) await api.put("/v1/kv/kept/shown", value);
    const { ID } = await api.put("/v1/acl/policy", {
      Name: "read-kept",
      Rules: 'key_prefix "kept/" { policy = "read" }',
    });
    const { SecretID } = await api.put("/v1/acl/token", { Policies: [{ ID }] });
    await withBrowser({ origin: api.origin, token: SecretID }, async (page) => {
      await page.goto(`${ui}kv/kept/shown/edit`);
      await historyOf(page).getByText("Needs key:write on kept/shown").waitFor();
      assert.equal(await page.getByLabel("Value", { exact: true }).inputValue(), "latest");
    });
  }));

test("oldest version is within reach beside a long list of keys", () =>
  withCluster(startEmpty, { height: 600 }, async (page, ui, { api }) => {
    await keepHistory(api, "long");
    await transact(
      api,
      Array.from({ length: 200 }, (_, index) => ({ KV: { Verb: "set", Key: `long/${index}` } })),
    );
    for (let value = 0; value < 9; value++) await api.put("/v1/kv/long/0", String(value));
    await page.goto(`${ui}kv/long/0/edit`);
    const oldest = historyOf(page).getByRole("listitem").nth(9);
    await oldest.waitFor();
    await page.getByText("200 keys.").waitFor();
    await page.evaluate(() => window.scrollTo(0, 2_000));
    await page.locator(".kv-panel").evaluate((panel) => (panel.scrollTop = panel.scrollHeight));
    const { y, height } = await oldest.boundingBox();
    assert.ok(y > 0 && y + height < 600, `it is at ${y}`);
  }));
