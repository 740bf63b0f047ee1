import assert from "node:assert/strict";
import test from "node:test";

import { withPage } from "./browser.mjs";

test("session can be opened and destroyed from the key that it locks", () =>
  withPage({}, async (page, ui, { api }) => {
    const { ID } = await api.put("/v1/session/create", { Name: "nightly", TTL: "30s" });
    await api.put(`/v1/kv/locks/nightly?acquire=${ID}`, "app-1");
    await page.goto(`${ui}kv/locks/nightly/edit`);
    await page.getByRole("link", { name: "nightly", exact: true }).and(page.locator(".facts a")).click();
    await page.waitForURL(`${ui}sessions/${ID}`);
    await page.getByText("if it is not renewed for 30 s").waitFor();
    await page.getByRole("button", { name: "End session…" }).click();
    await page.getByRole("dialog").getByText("its locks are free after 15 s").waitFor();
    await page.getByRole("dialog").getByRole("button", { name: "End", exact: true }).click();
    await page.getByText("This session has ended").waitFor();
    const left = await api.get("/v1/session/list");
    assert.ok(left.every((session) => session.ID !== ID));
  }));

test("session list links to the keys that each session locks", () =>
  withPage({}, async (page, ui, { api }) => {
    const { ID } = await api.put("/v1/session/create", { Name: "scheduler" });
    await api.put(`/v1/kv/app/leader?acquire=${ID}`, "app-1");
    await page.goto(`${ui}sessions`);
    const row = page.getByRole("row").filter({ hasText: "scheduler" }).filter({ hasText: "app/leader" });
    await row.getByRole("link", { name: "app/leader" }).click();
    await page.waitForURL(`${ui}kv/app/leader/edit`);
    await page.getByText("locked by").waitFor();
  }));
