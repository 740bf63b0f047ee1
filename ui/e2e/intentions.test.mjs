import assert from "node:assert/strict";
import test from "node:test";

import { withPage } from "./browser.mjs";
import { until } from "./cluster/machines.mjs";

test("intention list shows the default last and looks up the intention for a call", () =>
  withPage({}, async (page, ui) => {
    await page.goto(`${ui}intentions`);
    await page.getByRole("link", { name: "web → api" }).waitFor();
    for (const sort of ["Action:asc", "Action:desc"]) {
      await page.goto(`${ui}intentions?sort=${sort}`);
      await page.getByRole("link", { name: "web → api" }).waitFor();
      assert.match(await page.getByRole("row").last().innerText(), /^All other calls/);
    }
    await page.getByLabel("Calling service").fill("web");
    await page.getByLabel("Called service", { exact: true }).fill("stock");
    await page.getByText("No, by default: no intention matches.").waitFor();
    await page.getByLabel("Called service", { exact: true }).fill("api");
    await page.getByText("Yes, by web → api.").waitFor();
    assert.match(page.url(), /source=web&destination=api/);
  }));

test("new intention is previewed and allows the call once saved", () =>
  withPage({}, async (page, ui, { callFromWeb }) => {
    await page.goto(`${ui}intentions`);
    await page.getByRole("link", { name: "New intention" }).focus();
    await page.keyboard.press("Enter");
    await page.getByRole("heading", { level: 1, name: "New intention" }).waitFor();
    await page.getByLabel("Calling service").fill("web");
    await page.getByLabel("Called service", { exact: true }).fill("stock");
    const effect = page.getByRole("list", { name: "Calls whose decision would change" });
    await effect.getByText("refused → allowed").waitFor();
    await page.getByLabel("Called service", { exact: true }).press("Enter");
    await page.getByText(/Saved\. Applied to \d+ of \d+ prox/).waitFor();
    await page.waitForURL(`${ui}intentions`);
    assert.equal(await callFromWeb("stock"), 200);
  }));

test("HTTP rules of an intention are generated from observed requests", () =>
  withPage({}, async (page, ui, { api }) => {
    // Enable audit mode, because proxies only record the paths of requests that they forward.
    await api.put("/v1/config", { Kind: "mesh", Meta: { "weft-mode": "audit" } });
    await until("the paths are known", async () =>
      (await api.get("/v1/internal/ui/calls")).Calls.some(
        ({ Source, Destination, Paths }) => Source === "web" && Destination === "stock" && Paths.length === 2,
      ),
    );
    await api.delete("/v1/config/mesh/mesh");
    await page.goto(`${ui}intentions/create?source=web&destination=stock`);
    await page.getByLabel("Decision").selectOption("by request");
    await page.getByRole("button", { name: "Only what was seen" }).click();
    const paths = [
      await page.getByLabel("Path of rule 1", { exact: true }).inputValue(),
      await page.getByLabel("Path of rule 2", { exact: true }).inputValue(),
    ];
    assert.deepEqual([...paths].sort(), ["/items/", "/orders"]);
    const orders = paths.indexOf("/orders");
    await page.getByLabel(`Methods of rule ${orders + 1}`).fill("get, put");
    const seen = page.getByRole("list", { name: "Requests that were seen, and what the rules decide" });
    await seen.getByRole("listitem").filter({ hasText: "POST /orders" }).getByText("refused").waitFor();
    await seen.getByRole("listitem").filter({ hasText: "GET /items" }).getByText("allowed").waitFor();
    await page.getByRole("button", { name: "Save" }).click();
    await page.getByText(/Saved\. Applied to \d+ of \d+ prox/).waitFor();
    const entry = await api.get("/v1/config/service-intentions/stock");
    assert.deepEqual(entry.Sources.find((source) => source.Name === "web").Permissions[orders], {
      Action: "allow",
      HTTP: { PathPrefix: "/orders", Methods: ["GET", "PUT"] },
    });
    assert.ok(entry.Sources.some((source) => source.Name === "api"));
  }));

test("calls without an intention can be allowed in bulk", () =>
  withPage({}, async (page, ui, { callFromWeb }) => {
    await page.goto(`${ui}intentions`);
    await page.getByRole("heading", { name: "1 call without an intention" }).waitFor();
    await page.getByText("They are refused, because calls are denied by default.").waitFor();
    await page.getByRole("button", { name: "Allow several…" }).click();
    await page.getByRole("button", { name: "Allow 1 call" }).click();
    await page.getByText("1 call is allowed by intentions now.").waitFor();
    await page.getByRole("heading", { name: "1 call without an intention" }).waitFor({ state: "detached" });
    assert.equal(await callFromWeb("stock"), 200);
  }));

test("audit mode can be turned on and off", () =>
  withPage({}, async (page, ui) => {
    await page.goto(`${ui}intentions`);
    await page.getByRole("button", { name: "Turn it on for all services…" }).click();
    await page.getByRole("button", { name: "Turn audit mode on" }).click();
    await page.getByText("audit mode: nothing is denied").waitFor();
    await page.getByRole("button", { name: "Enforce the intentions…" }).click();
    await page.getByRole("button", { name: "Deny calls" }).click();
    await page.getByRole("heading", { name: "Audit mode: off" }).waitFor();
  }));

test("Consul UI URLs open the corresponding intentions", () =>
  withPage({}, async (page, ui, { api }) => {
    for (const id of ["default:default:api:default:default:currency", "default:api:default:currency"]) {
      await page.goto(`${ui}intentions/${id}`);
      await page.getByRole("heading", { level: 1, name: "api → currency" }).waitFor();
    }
    const { ID } = await api.post("/v1/connect/intentions", {
      SourceName: "api",
      DestinationName: "archive",
      Action: "allow",
    });
    await page.goto(`${ui}intentions/${ID}`);
    await page.getByRole("heading", { level: 1, name: "api → archive" }).waitFor();
    await api.delete(`/v1/connect/intentions/${ID}`);
    await page.goto(`${ui}intentions?access=deny&filter=web`);
    await page.waitForURL(`${ui}intentions?filter=web&status=deny`);
  }));
