import assert from "node:assert/strict";
import test from "node:test";

import { withPage } from "./browser.mjs";
import { until } from "./cluster/machines.mjs";

/** Waits for a refusal that matches `isWanted` and returns the cause that the agent reports for the latest match. */
const causeOf = (api, isWanted) =>
  until(
    "the agent names a cause",
    async () => (await api.get("/v1/internal/ui/refusals")).Refusals.find(isWanted)?.Cause,
  );

test("refusals page shows the cause of a denied request and can allow the call", () =>
  withPage({}, async (page, ui, { api, callFromWeb }) => {
    await page.goto(`${ui}refusals?status=refused`);
    await page.getByRole("button", { name: "web → stock", exact: true }).first().click();
    await page.getByRole("columnheader", { name: "Requests web → stock" }).waitFor();
    await page
      .getByRole("button", { name: /^GET \/items/ })
      .first()
      .click();
    const details = page.getByRole("dialog");
    await details.getByText("Refused with status 403").waitFor();
    await details
      .getByText(await causeOf(api, ({ Reason }) => Reason === "intention.default_deny"))
      .first()
      .waitFor();
    await details.getByRole("button", { name: "Allow…" }).click();
    await page
      .getByRole("dialog", { name: "Allow web to call stock?" })
      .getByRole("button", { name: "Allow", exact: true })
      .click();
    await page.getByText("web may call stock.").waitFor();
    assert.equal(await callFromWeb("stock"), 200);
  }));

test("application error is not attributed to the intention that allows the call", () =>
  withPage({}, async (page, ui, { api }) => {
    const cause = await causeOf(api, ({ Destination, Status }) => Destination === "payments" && Status === 500);
    await page.goto(`${ui}refusals?service=payments`);
    const row = page.getByRole("table", { name: "Causes" }).getByRole("row").filter({ hasText: cause }).first();
    assert.match(await row.innerText(), /application.*500/);
    assert.doesNotMatch(await row.innerText(), /intention|Allow/);
  }));

test("requests allowed only by audit mode are marked as audited", () =>
  withPage({}, async (page, ui, { api }) => {
    await api.put("/v1/config", { Kind: "mesh", Meta: { "weft-mode": "audit" } });
    await page.goto(`${ui}refusals?status=audited`);
    await page.getByRole("cell", { name: "audited", exact: true }).first().waitFor();
    assert.equal(await page.getByRole("cell", { name: "api → payments" }).count(), 0);
    await page
      .getByRole("button", { name: /^GET \/items/ })
      .first()
      .click();
    await page.getByText("Without audit mode it would be refused").waitFor();
  }));
