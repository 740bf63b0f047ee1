import assert from "node:assert/strict";
import test from "node:test";

import { withCluster, withPage } from "./browser.mjs";
import { startDatacenters, startEmpty, transact } from "./cluster/others.mjs";

const write = (api, key, data) => api.put(`/v1/kv/${key}`, data);
const valueOf = async (api, key) => (await api.send("GET", `/v1/kv/${key}?raw`)).text();

test("keys with special characters can be opened, edited and deleted", () =>
  withPage({}, async (page, ui, { api }) => {
    const names = {
      "a b%#?": "a%20b%25%23%3F",
      "/lead": "%2Flead",
      "double//slash": "double%2F%2Fslash",
      "dot/./x": "dot%2F.%2Fx",
    };
    for (const encoded of Object.values(names)) await write(api, `odd%2F${encoded}`, "old");
    for (const [name, encoded] of Object.entries(names)) {
      await page.goto(`${ui}kv/odd/`);
      for (const part of name.split(/(?<=\/)/))
        await page.locator(".kv-list").getByRole("link", { name: part, exact: true }).click();
      await page.getByRole("heading", { level: 1, name: `odd/${name}` }).waitFor();
      // Reload to check that the URL alone opens the same key.
      await page.reload();
      await page.getByLabel("Value", { exact: true }).fill(`new ${name}`);
      await page.getByRole("button", { name: "Save" }).click();
      await page.getByText(`Saved odd/${name}`).waitFor();
      assert.equal(await valueOf(api, `odd%2F${encoded}`), `new ${name}`);
      await page.getByRole("button", { name: "Delete" }).click();
      await page.getByRole("dialog").getByRole("button", { name: "Delete" }).click();
      await page.getByText(`Deleted odd/${name}`).waitFor();
      assert.equal((await api.send("GET", `/v1/kv/odd%2F${encoded}`)).status, 404);
    }
  }));

test("concurrent write to a key shows a diff and keeps the draft", () =>
  withPage({}, async (page, ui, { api }) => {
    await write(api, "race/color", "red");
    await page.goto(`${ui}kv/race/color/edit`);
    const field = page.getByLabel("Value", { exact: true });
    await field.fill("green");
    await write(api, "race/color", "blue");
    await page.getByRole("heading", { name: "This key was changed in the meantime" }).waitFor();
    assert.match(await page.getByRole("region", { name: "Difference" }).innerText(), /blue[^]*green/);
    assert.equal(await field.inputValue(), "green");
    await page.getByRole("button", { name: "Keep my version" }).click();
    await page.getByRole("button", { name: "Save" }).click();
    await page.getByText("Saved race/color").waitFor();
    assert.equal(await valueOf(api, "race/color"), "green");
    // A concurrent deletion of the key also shows a conflict.
    await field.fill("yellow");
    await api.delete("/v1/kv/race/color");
    await page.getByRole("heading", { name: "This key was deleted in the meantime" }).waitFor();
    await page.getByRole("button", { name: "Discard it" }).click();
    await page.waitForURL(`${ui}kv/race/`);
  }));

test("flags above 2^53 are preserved when the value is edited", () =>
  withPage({}, async (page, ui, { api }) => {
    const flags = "18446744073709551615";
    await write(api, `flagged?flags=${flags}`, "one");
    await page.goto(`${ui}kv/flagged/edit`);
    await page.getByText(flags).waitFor();
    await page.getByLabel("Value", { exact: true }).fill("two");
    await page.getByRole("button", { name: "Save" }).click();
    await page.getByText("Saved flagged").waitFor();
    assert.equal(await valueOf(api, "flagged"), "two");
    assert.ok((await (await api.send("GET", "/v1/kv/flagged")).text()).includes(flags));
  }));

test("deleting a folder shows the key count and keeps keys with similar names", () =>
  withPage({}, async (page, ui, { api }) => {
    for (const key of ["tree/limits/a", "tree/limits/b/c", "tree/limits-old", "tree/limits"])
      await write(api, key, "x");
    await page.goto(`${ui}kv/tree/limits/`);
    await page.getByRole("button", { name: "Delete folder…" }).click();
    const dialog = page.getByRole("dialog", { name: "Delete 2 keys?" });
    await dialog.getByText("Not deleted, though the names are similar: tree/limits and tree/limits-old.").waitFor();
    await dialog.getByRole("button", { name: "Delete" }).click();
    await page.waitForURL(`${ui}kv/tree/`);
    assert.deepEqual(await api.get("/v1/kv/tree/?keys"), ["tree/limits", "tree/limits-old"]);
  }));

test("creating a key warns about invalid JSON and does not overwrite an existing key", () =>
  withPage({}, async (page, ui, { api }) => {
    await write(api, "new/taken", "x");
    await page.goto(`${ui}kv/new/`);
    await page.getByRole("link", { name: "New key" }).click();
    await page.getByLabel("Name below new/").fill("taken");
    await page.getByLabel("Value", { exact: true }).fill('{\n  "a": 1,\n}');
    await page.getByText("Line 3, column 1: There is an extra comma before this.").waitFor();
    await page.getByRole("button", { name: "Save" }).click();
    await page.getByRole("dialog").getByRole("button", { name: "Cancel" }).click();
    await page.getByLabel("Value", { exact: true }).fill('{ "a": 1 }');
    await page.getByRole("button", { name: "Save" }).click();
    await page.getByText("There is already a key new/taken").waitFor();
    assert.equal(await valueOf(api, "new/taken"), "x");
    await page.getByLabel("Name below new/").fill("free/one");
    await page.keyboard.press("Enter");
    await page.waitForURL(`${ui}kv/new/free/one/edit`);
    assert.equal(await valueOf(api, "new/free/one"), '{ "a": 1 }');
  }));

test("binary value is shown as hex and can be downloaded", () =>
  withPage({}, async (page, ui, { api }) => {
    const bytes = Buffer.from([0x89, 0x50, 0x4e, 0x47, 0xff]);
    await write(api, "bytes/logo", bytes);
    await page.goto(`${ui}kv/bytes/logo/edit`);
    await page.getByText("89 50 4e 47 ff").waitFor();
    const download = page.waitForEvent("download");
    await page.getByRole("button", { name: "Download" }).click();
    const stream = await (await download).createReadStream();
    assert.deepEqual(Buffer.concat(await stream.toArray()), bytes);
  }));

const recordOf = async (api, key) => (await api.get(`/v1/kv/${key}`))[0];

test("TTL can be set, renewed, changed and removed, and survives an edit of the value", () =>
  withPage({}, async (page, ui, { api }) => {
    await write(api, "lease/a?flags=7", "one");
    await page.goto(`${ui}kv/lease/a/edit`);
    const setTtl = async (text) => {
      await page.getByRole("dialog").getByRole("textbox", { name: "TTL" }).fill(text);
      await page.keyboard.press("Enter");
    };
    await page.getByRole("button", { name: "Set TTL…" }).click();
    await setTtl("soon");
    await page.getByRole("heading", { name: "The agent rejected the request" }).waitFor();
    await setTtl("1h");
    await page.getByText(/^TTL 1h, expires in 60 min$/).waitFor();
    assert.equal(await valueOf(api, "lease/a"), "one");

    await page.getByLabel("Value", { exact: true }).fill("two");
    await page.getByRole("button", { name: "Save" }).click();
    await page.getByText("Saved lease/a").waitFor();
    const saved = await recordOf(api, "lease/a");
    assert.match(saved.TTL, /^1h/);

    await page.getByRole("button", { name: "Renew TTL" }).click();
    await page.getByText("Renewed the TTL of lease/a").waitFor();
    assert.ok(Date.parse((await recordOf(api, "lease/a")).ExpiresAt) > Date.parse(saved.ExpiresAt));

    await page.getByRole("button", { name: "Change TTL…" }).click();
    await setTtl("10m");
    await page.getByText(/^TTL 10m, expires in/).waitFor();
    await page.getByRole("button", { name: "Change TTL…" }).click();
    await page.getByRole("button", { name: "Remove TTL" }).click();
    await page.getByRole("button", { name: "Set TTL…" }).waitFor();
    const { TTL, Flags, Value } = await recordOf(api, "lease/a");
    assert.deepEqual([TTL, Flags, atob(Value)], [undefined, 7, "two"]);
  }));

test("key that is created with a TTL disappears when it expires", () =>
  withPage({}, async (page, ui) => {
    await page.goto(`${ui}kv/lease/create`);
    await page.getByLabel("Name below lease/").fill("short");
    await page.getByLabel("TTL").fill("5s");
    await page.keyboard.press("Enter");
    await page.getByText(/^TTL 5s/).waitFor();
    await page.getByRole("heading", { name: "There is no key lease/short" }).waitFor();
  }));

/** Writes `length` keys, such as `PREFIX00001`. */
const writeMany = (api, prefix, length) =>
  transact(
    api,
    Array.from({ length }, (_, index) => ({ KV: { Verb: "set", Key: prefix + String(index).padStart(5, "0") } })),
  );

test("large folder is loaded in pages and shows counts", () =>
  withCluster(startEmpty, {}, async (page, ui, { api }) => {
    await writeMany(api, "big/flat/", 2_500);
    await writeMany(api, "big/other/", 7_600);
    const unpaged = [];
    page.on("request", (request) => /\?keys(?!.*(per_page|count))/.test(request.url()) && unpaged.push(request.url()));
    await page.goto(`${ui}kv/big/`);
    await page.getByText("10,100 keys, including subfolders.").waitFor();
    await page.getByRole("row", { name: "other/ 7.6 k" }).waitFor();
    await page.getByRole("link", { name: "flat/" }).click();
    await page.getByText("2,500 keys. Only the first 1,000 of 2,500 rows are loaded.").waitFor();
    const more = page.getByRole("button", { name: "Show more" });
    await more.click();
    await page.getByText("Only the first 2,000 of 2,500 rows are loaded.").waitFor();
    await more.click();
    await more.waitFor({ state: "detached" });
    assert.equal(await page.getByRole("table").getAttribute("aria-rowcount"), "2501");
    assert.deepEqual(unpaged, []);
    await page.getByRole("button", { name: "Delete folder…" }).click();
    await page.getByRole("dialog", { name: "Delete 2,500 keys?" }).getByText("00000, 00001 and 2,498 more").waitFor();
  }));

test("key browser works with servers that ignore pages, counts, TTLs and history", () =>
  withCluster(startEmpty, {}, async (page, ui, { api }) => {
    await writeMany(api, "old/flat/", 1_200);
    await write(api, "old/color", "red");
    await page.route("**/v1/kv/**", (route) => {
      const url = new URL(route.request().url());
      for (const name of ["per_page", "next_token", "count", "ttl", "history"]) url.searchParams.delete(name);
      return route.continue({ url: url.href });
    });
    await page.goto(`${ui}kv/old/`);
    await page.getByText("1,201 keys, including subfolders.").waitFor();
    await page.getByRole("row", { name: "flat/ 1.2 k" }).waitFor();
    await page.getByRole("link", { name: "color" }).click();
    await page.getByRole("button", { name: "Set TTL…" }).click();
    await page.getByRole("textbox", { name: "TTL" }).fill("1h");
    await page.keyboard.press("Enter");
    await page.getByText("The key is stored without a TTL").waitFor();
    assert.equal(await valueOf(api, "old/color"), "red");
    assert.equal(await page.getByRole("region", { name: "History" }).count(), 0);
    await page.getByRole("link", { name: "flat/" }).click();
    await page.getByText("1,200 keys.", { exact: true }).waitFor();
    assert.equal(await page.getByRole("button", { name: "Show more" }).count(), 0);
  }));

test("sizes of subfolders come from the selected datacenter", () =>
  withCluster(startDatacenters, {}, async (page, ui, { api }) => {
    for (const key of ["sub/a", "sub/a?dc=dc2", "sub/b?dc=dc2"]) await write(api, `far/${key}`, "x");
    await page.goto(`${ui.replace("dc1", "dc2")}kv/far/`);
    await page.getByRole("row", { name: "sub/ 2" }).waitFor();
  }));
