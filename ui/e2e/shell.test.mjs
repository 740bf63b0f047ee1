import assert from "node:assert/strict";
import test from "node:test";

import { withCluster, withPage } from "./browser.mjs";
import { startDatacenters, startTwoServers } from "./cluster/others.mjs";
import { SHOP_HOST } from "./cluster/shop.mjs";

test("keyboard search opens a service and focuses its heading", () =>
  withPage({}, async (page, ui) => {
    await page.goto(`${ui}overview`);
    await page.getByRole("heading", { level: 1, name: /needs? attention/ }).waitFor();
    await page.keyboard.press("/");
    await page.keyboard.type("paym");
    await page.getByRole("option", { name: "payments service" }).waitFor();
    await page.keyboard.press("Enter");
    await page.waitForURL(`${ui}services/payments`);
    await page.getByRole("heading", { level: 1, name: "payments" }).waitFor();
    assert.equal(await page.evaluate(() => document.activeElement.textContent), "payments");
  }));

test("arrow keys move the focus along the edges of the graph", () =>
  withPage({}, async (page, ui) => {
    await page.goto(`${ui}overview`);
    await page.locator("[data-box=edge]").focus();
    const boxAfter = async (key) => {
      await page.keyboard.press(key);
      return page.evaluate(() => document.activeElement.dataset.box);
    };
    for (const [key, box] of [
      ["ArrowRight", "web"],
      ["ArrowLeft", "edge"],
      ["ArrowRight", "web"],
    ])
      assert.equal(await boxAfter(key), box, key);
    await page.locator("[data-box=currency]").focus();
    assert.equal(await boxAfter("ArrowLeft"), "api");
    const called = await boxAfter("ArrowRight");
    // If the box is the topmost in its column, ArrowUp does nothing, so move down instead.
    const above = await boxAfter("ArrowUp");
    const other = above === called ? await boxAfter("ArrowDown") : above;
    assert.notEqual(other, called);
    await page.keyboard.press("Enter");
    await page.waitForURL(`${ui}services/${other}`);
  }));

test("selecting an earlier time stores it in the URL", () =>
  withPage({}, async (page, ui) => {
    await page.goto(`${ui}overview`);
    await page.getByRole("slider", { name: "Selected time" }).focus();
    for (let step = 0; step < 8; step++) await page.keyboard.press("ArrowLeft");
    await page.getByRole("heading", { name: /in the minute before/ }).waitFor();
    assert.match(page.url(), /\?at=\d+$/);
    await page.getByRole("button", { name: "Back to now" }).click();
    await page.getByRole("heading", { name: "Traffic in the last minute" }).waitFor();
  }));

test("anonymous user sees the missing permission, and the data after signing in", () =>
  withPage({ user: "anonymous" }, async (page, ui, { token }) => {
    await page.goto(`${ui}acls/policies?token=stolen`);
    await page.getByText("Your token lacks acl:read").waitFor();
    assert.equal(page.url(), `${ui}acls/policies`);
    await page.getByRole("main").getByRole("button", { name: "Sign in…" }).click();
    await page.getByLabel("Secret id of the token").fill("wrong");
    await page.keyboard.press("Enter");
    await page.getByRole("alert").getByText("ACL not found").waitFor();
    await page.getByLabel("Secret id of the token").fill(token);
    await page.keyboard.press("Enter");
    await page.getByRole("link", { name: "read-shop" }).waitFor();
    await page.getByRole("button", { name: "Initial Management Token" }).waitFor();
    const other = await page.context().newPage();
    await other.goto(`${ui}acls/policies`);
    await other.getByRole("link", { name: "read-shop" }).waitFor();
  }));

test("list shows the number of rows that ACLs hide", () =>
  withPage({ user: "reader" }, async (page, ui) => {
    await page.goto(`${ui}services`);
    await page.getByText("more rows that your token may not read").waitFor();
    assert.equal(await page.getByRole("row").count(), 3);
  }));

test("empty list prompts an anonymous user to sign in", () =>
  withPage({ user: "anonymous" }, async (page, ui) => {
    for (const screen of ["services", "nodes", "services/web"]) {
      await page.goto(ui + screen);
      await page.getByRole("heading", { name: "Nothing is visible without a token" }).waitFor();
      await page.getByRole("main").getByRole("button", { name: "Sign in…" }).waitFor();
    }
  }));

test("copy button works without HTTPS, including inside a dialog", () =>
  withPage({ host: SHOP_HOST }, async (page, ui) => {
    await page.goto(`${ui}overview`);
    assert.equal(await page.evaluate(() => "clipboard" in navigator), false);
    const field = page.getByRole("combobox");
    const entry = page.getByRole("listitem").filter({ has: page.getByRole("link", { name: "web → stock" }) });
    await entry.getByRole("button", { name: /^Copy command/ }).click();
    await page.getByRole("button", { name: "Copied" }).waitFor();
    await field.press("Control+V");
    assert.match(await field.inputValue(), /^weft .* web stock$/);
    await field.fill("something else");
    await field.press("Control+A");
    await field.press("Control+X");
    await entry.getByRole("button", { name: "Why?" }).click();
    await page.getByRole("dialog").getByRole("button", { name: "Copy" }).first().press("Enter");
    await page.getByRole("dialog").getByRole("button", { name: "Copied" }).waitFor();
    await page.keyboard.press("Escape");
    await field.press("Control+V");
    assert.match(await field.inputValue(), /^weft intention create .*web stock$/);
  }));

test("after the leader is lost, lists keep stale data and the overview shows a warning", () =>
  withCluster(startTwoServers, {}, async (page, ui, { other }) => {
    await page.goto(`${ui}nodes`);
    await page.getByRole("link", { name: "server-2" }).waitFor();
    // Wait for the event stream to open, because the UI learns of the leader loss through the stream.
    await page.getByText(/Live, \d\d:/).waitFor();
    // The list reloads once within 5 s of the stream opening. Wait for that reload, so that only the stream can
    // detect the leader loss.
    await page.waitForTimeout(5_500);
    await other.crash();
    await page.getByText(/No leader since \d\d:\d\d:\d\d/).waitFor();
    await page.getByRole("link", { name: "server-2" }).waitFor();
    await page.getByRole("link", { name: "Overview", exact: true }).click();
    await page.getByRole("heading", { level: 1, name: /needs? attention|Not everything could be checked/ }).waitFor();
  }));

test("Consul UI URLs open the corresponding screens", () =>
  withPage({}, async (page, ui) => {
    const base = ui.replace("dc1/", "");
    for (const old of ["#/dc1/nodes", "~default/dc1/nodes", "nodes", "dc1/nodes/"]) {
      await page.goto("about:blank");
      await page.goto(base + old);
      await page.getByRole("heading", { level: 1, name: "Nodes" }).waitFor();
    }
  }));

test("pages of a remote datacenter do not call the local /v1/agent endpoints", () =>
  withCluster(startDatacenters, {}, async (page, ui) => {
    const there = ui.replace("/dc1/", "/dc2/");
    await page.goto(`${ui}nodes/server-1`);
    await page.getByText(/alive for/).waitFor();
    const isAsked = page.waitForRequest((request) => request.url().endsWith("/v1/internal/ui/nodes?dc=dc2"));
    await page.getByRole("combobox", { name: "Datacenter" }).selectOption("dc2");
    await page.waitForURL(`${there}nodes`);
    await isAsked;
    const paths = [];
    page.on("request", (request) => paths.push(new URL(request.url()).pathname));
    await page.getByRole("link", { name: /^server-2/ }).click();
    await page.waitForURL(`${there}nodes/server-2`);
    await page.getByRole("link", { name: /^Health checks/ }).waitFor();
    assert.deepEqual(
      paths.filter((path) => path.startsWith("/v1/agent/")),
      [],
    );
    await page.goto(ui.replace("/dc1/", "/dc9/nodes"));
    await page.getByRole("heading", { level: 1, name: "There is no datacenter dc9" }).waitFor();
    await page.getByRole("link", { name: "Open the same page of dc1" }).click();
    await page.waitForURL(`${ui}nodes`);
  }));

test("HTML in key and service names is rendered as text", () =>
  withPage({}, async (page, ui, { api }) => {
    const name = "<img src=x onerror=alert(1)>";
    await api.put(`/v1/kv/app/${encodeURIComponent(name)}`, "x");
    await page.goto(`${ui}kv/app/`);
    await page.getByText(name).first().waitFor();
    await page.goto(`${ui}services/${encodeURIComponent(name)}`);
    await page.getByRole("heading", { level: 1, name }).waitFor();
    assert.equal(await page.locator("img").count(), 0);
  }));
