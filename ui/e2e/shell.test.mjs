import assert from "node:assert/strict";
import test from "node:test";

import { withCluster, withPage } from "./browser.mjs";
import { startDatacenters, startTwoServers } from "./cluster/others.mjs";
import { SHOP_HOST } from "./cluster/shop.mjs";

test("the keyboard finds a service, and the focus moves to its heading", () =>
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

test("arrow keys follow the calls of the graph", () =>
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
    // The topmost box of a column has none above it.
    const above = await boxAfter("ArrowUp");
    const other = above === called ? await boxAfter("ArrowDown") : above;
    assert.notEqual(other, called);
    await page.keyboard.press("Enter");
    await page.waitForURL(`${ui}services/${other}`);
  }));

test("an earlier moment is part of the address", () =>
  withPage({}, async (page, ui) => {
    await page.goto(`${ui}overview`);
    await page.getByRole("slider", { name: "Selected time" }).focus();
    for (let step = 0; step < 8; step++) await page.keyboard.press("ArrowLeft");
    await page.getByRole("heading", { name: /in the minute before/ }).waitFor();
    assert.match(page.url(), /\?at=\d+$/);
    await page.getByRole("button", { name: "Back to now" }).click();
    await page.getByRole("heading", { name: "Traffic in the last minute" }).waitFor();
  }));

test("without a token, the missing right is named, and signing in shows the data", () =>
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

test("rows that the token may not read are counted", () =>
  withPage({ user: "reader" }, async (page, ui) => {
    await page.goto(`${ui}services`);
    await page.getByText("more rows that your token may not read").waitFor();
    assert.equal(await page.getByRole("row").count(), 3);
  }));

test("without a token, an empty list does not say that there is nothing", () =>
  withPage({ user: "anonymous" }, async (page, ui) => {
    for (const screen of ["services", "nodes", "services/web"]) {
      await page.goto(ui + screen);
      await page.getByRole("heading", { name: "Nothing is visible without a token" }).waitFor();
      await page.getByRole("main").getByRole("button", { name: "Sign in…" }).waitFor();
    }
  }));

test("commands are copied on pages without HTTPS, too, also within a dialog", () =>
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

test("without a leader, the data stays and has its time, and the overview does not say that all is well", () =>
  withCluster(startTwoServers, {}, async (page, ui, { other }) => {
    await page.goto(`${ui}nodes`);
    await page.getByRole("link", { name: "server-2" }).waitFor();
    // Only an open stream notices the change.
    await page.getByText(/Live, \d\d:/).waitFor();
    // The list is read once more within 5 s of that, which must not be what notices the loss.
    await page.waitForTimeout(5_500);
    await other.crash();
    await page.getByText(/No leader since \d\d:\d\d:\d\d/).waitFor();
    await page.getByRole("link", { name: "server-2" }).waitFor();
    await page.getByRole("link", { name: "Overview", exact: true }).click();
    await page.getByRole("heading", { level: 1, name: /needs? attention|Not everything could be checked/ }).waitFor();
  }));

test("addresses of Consul's UI open the same screens", () =>
  withPage({}, async (page, ui) => {
    const base = ui.replace("dc1/", "");
    for (const old of ["#/dc1/nodes", "~default/dc1/nodes", "nodes", "dc1/nodes/"]) {
      await page.goto("about:blank");
      await page.goto(base + old);
      await page.getByRole("heading", { level: 1, name: "Nodes" }).waitFor();
    }
  }));

test("another datacenter is chosen in the header, and its pages do not ask this agent about itself", () =>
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

test("markup in names stays text", () =>
  withPage({}, async (page, ui, { api }) => {
    const name = "<img src=x onerror=alert(1)>";
    await api.put(`/v1/kv/app/${encodeURIComponent(name)}`, "x");
    await page.goto(`${ui}kv/app/`);
    await page.getByText(name).first().waitFor();
    await page.goto(`${ui}services/${encodeURIComponent(name)}`);
    await page.getByRole("heading", { level: 1, name }).waitFor();
    assert.equal(await page.locator("img").count(), 0);
  }));
