import assert from "node:assert/strict";
import test from "node:test";

import { withPage } from "./browser.mjs";
import { until } from "./cluster/machines.mjs";

test("canary page tracks progress and aborts the canary, and the change log lists each step", () =>
  withPage({}, async (page, ui, { api, startCanary }) => {
    await page.goto(`${ui}services/search/routing`);
    await page.getByRole("link", { name: "A canary sets these shares" }).click();
    await page.getByText("Running, step 1 of 3: v2 gets 25 % of the requests").waitFor();
    await page
      .getByRole("row", { name: "25 % running" })
      .getByText(/\d+ requests, 0 % errors/)
      .first()
      .waitFor();
    await api.put("/v1/canary/promote/search");
    await page.getByText("Running, step 2 of 3: v2 gets 50 % of the requests").waitFor();
    await page.getByRole("button", { name: "Abort…" }).click();
    await page.getByRole("dialog").getByRole("button", { name: "Abort" }).click();
    await page.getByText(/^Aborted: /).waitFor();
    assert.equal((await api.get("/v1/canary/status/search")).State, "aborted");
    assert.equal(await page.getByRole("button", { name: "Abort…" }).count(), 0);

    await page.goto(`${ui}changes?name=canary/search`);
    await page.getByText("The canary of search was aborted").waitFor();
    const listed = await page.locator(".change .what").allInnerTexts();
    assert.deepEqual(listed, [
      "The canary of search was aborted",
      "The canary of search is at step 2 of 3: v2 gets 50 %",
      "The canary of search has started: v2 gets 25 %",
    ]);
    await until("the canary runs again", startCanary);
  }));
