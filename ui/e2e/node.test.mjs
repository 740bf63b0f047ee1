import test from "node:test";

import { withPage } from "./browser.mjs";

test("session on a node is destroyed after confirmation", () =>
  withPage({}, async (page, ui, { api }) => {
    await api.put("/v1/session/create", { Name: "scheduler", Node: "app-2" });
    await page.goto(`${ui}nodes/app-2/lock-sessions`);
    await page.getByRole("button", { name: "End… scheduler" }).click();
    await page.getByRole("button", { name: "End", exact: true }).click();
    await page.getByText("No sessions").waitFor();
  }));
