import assert from "node:assert/strict";
import test from "node:test";

import { withCluster } from "./browser.mjs";
import { BROKEN_SERVICES, serviceName, startEmpty, startLarge, transact } from "./cluster/others.mjs";
import { coveredLabels } from "./inspect.mjs";

test("graph of 300 services shows the failing calls and draws at most 150 boxes", () =>
  withCluster(startLarge, {}, async (page, ui) => {
    await page.goto(`${ui}traffic`);
    const group = page.getByRole("button", { name: /^shop \d+ services/ });
    await group.waitFor();
    const failing = page.locator(".labels .alert");
    assert.deepEqual(
      await failing.allTextContents(),
      BROKEN_SERVICES.map(() => "100 % fail"),
    );
    for (const part of [
      ...(await failing.all()),
      ...BROKEN_SERVICES.map((index) => page.locator(`[data-box=${serviceName(index)}]`)),
    ]) {
      const { x, y, width, height } = await part.boundingBox();
      assert.ok(x + width < 1_440 && y + height < 700, `${await part.textContent()} is at ${x}, ${y}`);
    }
    assert.deepEqual(await coveredLabels(page), []);
    assert.ok((await page.locator("[data-box]").count()) <= 150);
    const members = () => page.locator("[data-box^=shop-]").count();
    const before = await members();
    await group.focus();
    await page.keyboard.press("Enter");
    await page.getByRole("button", { name: "Fold shop" }).waitFor();
    assert.ok((await members()) > before);
    assert.ok((await page.locator("[data-box]").count()) <= 150);
    assert.match(await page.evaluate(() => document.activeElement.dataset.box), /^shop/);
  }));

test("list of 3,000 nodes renders only visible rows and filters within one frame", () =>
  withCluster(startEmpty, {}, async (page, ui, { api }) => {
    await transact(
      api,
      Array.from({ length: 3_000 }, (_, index) => ({
        Node: { Verb: "set", Node: { Node: `node-${index}`, Address: api.address } },
      })),
    );
    await page.goto(`${ui}nodes`);
    await page.getByRole("link", { name: "node-4", exact: true }).waitFor();
    assert.ok((await page.getByRole("row").count()) < 120);
    await page.setViewportSize({ width: 360, height: 900 });
    const right = (element) => element.getBoundingClientRect().right;
    assert.equal(
      await page.getByRole("columnheader").last().evaluate(right),
      await page.getByRole("table").evaluate(right),
    );
    await page.getByRole("searchbox", { name: "Filter by name, address or service" }).evaluate(async (field) => {
      field.value = "node-299";
      field.dispatchEvent(new Event("input", { bubbles: true }));
      await new Promise(requestAnimationFrame);
    });
    assert.equal(await page.getByRole("row").count(), 12);
  }));

test("opening a key in a folder of 10,000 keys preserves the filter and focus", () =>
  withCluster(startEmpty, {}, async (page, ui, { api }) => {
    await transact(
      api,
      Array.from({ length: 10_000 }, (_, index) => ({
        KV: { Verb: "set", Key: `many/key-${String(index).padStart(5, "0")}`, Value: btoa(`value ${index}`) },
      })),
    );
    await page.goto(`${ui}kv/many/`);
    await page.getByRole("link", { name: "key-00001" }).waitFor();
    assert.ok((await page.getByRole("row").count()) < 120);
    await page.getByRole("searchbox", { name: "Filter by name" }).fill("999");
    await page.getByRole("link", { name: "key-09990" }).click();
    await page.getByRole("heading", { level: 1, name: "many/key-09990" }).waitFor();
    assert.equal(await page.getByRole("searchbox", { name: "Filter by name" }).inputValue(), "999");
    assert.equal(await page.evaluate(() => document.activeElement.textContent), "key-09990");
    assert.equal(await page.getByLabel("Value", { exact: true }).inputValue(), "value 9990");
  }));
