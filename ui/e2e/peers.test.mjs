import assert from "node:assert/strict";
import test from "node:test";

import { withCluster, withPage } from "./browser.mjs";
import { startEmpty } from "./cluster/others.mjs";

test("peer list shows the state and shared services of each peer", () =>
  withPage({}, async (page, ui, { api }) => {
    await api.post("/v1/peering/token", { PeerName: "north" });
    await page.goto(`${ui}peers`);
    await page.getByText("2 clusters").waitFor();
    for (const [peer, ...texts] of [
      ["west", "active", "api"],
      ["north", "pending", "never"],
    ]) {
      const row = page.getByRole("row").filter({ has: page.getByRole("rowheader", { name: peer, exact: true }) });
      for (const text of texts) await row.getByText(text, { exact: true }).waitFor();
    }
    await api.delete("/v1/peering/north");
  }));

test("calls from a peer's service are counted in the row of the matching intention", () =>
  withPage({}, async (page, ui) => {
    await page.goto(`${ui}intentions`);
    await page
      .getByRole("row", { name: "report of west → api" })
      .getByRole("cell", { name: /^<?\d/ })
      .first()
      .waitFor();
    await page.getByRole("heading", { name: "1 call without an intention" }).waitFor();
    assert.match(
      await page.getByRole("row").last().getByRole("rowheader").innerText(),
      /^All other calls web → stock$/,
    );
    await page.goto(`${ui}services/api/intentions`);
    await page.getByRole("row", { name: "report of west" }).getByText(/\d\/s/).waitFor();
    await page.getByRole("row", { name: "all others" }).getByText("no calls").waitFor();
  }));

test("empty peer list shows the command that creates a peering token", () =>
  withCluster(startEmpty, {}, async (page, ui) => {
    await page.goto(`${ui}peers`);
    await page.getByRole("heading", { name: "No peered clusters" }).waitFor();
    await page.getByText("weft peering generate-token -name=west").waitFor();
  }));
