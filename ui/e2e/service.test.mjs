import assert from "node:assert/strict";
import test from "node:test";

import { withPage } from "./browser.mjs";
import { until } from "./cluster/machines.mjs";
import { cutOffParts, loaded } from "./inspect.mjs";

test("failing version of a service can be traced from a caller to its instance", () =>
  withPage({}, async (page, ui) => {
    await page.goto(`${ui}services`);
    await page.getByText("of v2").waitFor();
    await page.getByRole("link", { name: "payments" }).first().click();
    const row = page.getByRole("row", { name: "api v2" });
    await row.getByRole("cell", { name: /^\d[\d.]* %$/ }).waitFor();
    await row.getByRole("button", { name: "Why? api calls payments" }).click();
    await page.getByRole("heading", { name: "api calls payments" }).waitFor();
    await page.keyboard.press("Escape");
    await page.getByRole("link", { name: "Routing" }).click();
    await page.getByText("20 %", { exact: true }).waitFor();
    await page.getByRole("link", { name: "payments-2" }).click();
    await page.getByRole("heading", { level: 1, name: "payments-2" }).waitFor();
    await page
      .getByText(/200 OK/)
      .first()
      .waitFor();
  }));

test("service charts are keyboard accessible and no text is clipped", () =>
  withPage({}, async (page, ui) => {
    await page.goto(`${ui}services/web`);
    const chart = (name) => page.getByRole("slider", { name: `${name} over time` });
    await until("there is a latency", async () => /p95 \d/.test(await chart("Latency").getAttribute("aria-valuetext")));
    await chart("Request rate").press("Home");
    await until("all charts show that time", async () => (await chart("Errors").getAttribute("aria-valuenow")) === "0");
    assert.deepEqual(await cutOffParts(page), []);
    await page.goto(`${ui}services/currency`);
    await page.getByRole("button", { name: "Why? api calls currency" }).waitFor();
    assert.deepEqual(await cutOffParts(page), []);
  }));

test("health check shows its status history", () =>
  withPage({}, async (page, ui, { back }) => {
    await back.put("/v1/agent/service/register", { Name: "batch", Check: { TTL: "10m", Status: "passing" } });
    const status = async () => (await back.get("/v1/health/checks/batch"))[0].Status;
    for (const [Status, Output] of [
      ["passing", "idle"],
      ["critical", "the queue is full"],
      ["passing", "the queue is empty"],
    ]) {
      await back.put("/v1/agent/check/update/service:batch", { Status, Output });
      await until(`the check is ${Status}`, async () => (await status()) === Status);
    }
    await page.goto(`${ui}services/batch/instances/app-2/batch`);
    await page.getByText("Earlier states").first().click();
    await page.getByText("the queue is full").first().waitFor();
    await back.put("/v1/agent/service/deregister/batch");
  }));

test("refused caller can be allowed from the page of the called service", () =>
  withPage({}, async (page, ui) => {
    await page.goto(`${ui}services/stock/intentions`);
    await page.getByText("denied by default").waitFor();
    await page.getByRole("button", { name: "Allow…" }).click();
    await page.getByRole("button", { name: "Allow", exact: true }).click();
    await page.getByRole("link", { name: "web", exact: true }).waitFor();
  }));

test("maintenance can be toggled on the local agent, and other agents show the command", () =>
  withPage({}, async (page, ui) => {
    await page.goto(`${ui}services/payments/instances/app-2/payments-1`);
    await page.getByRole("button", { name: "Maintenance…" }).click();
    await page.getByText("weft maint -enable -service=payments-1").waitFor();
    await page.goto(`${ui}nodes/server-1`);
    await page.getByRole("button", { name: "Maintenance…" }).click();
    await page.getByLabel("Reason").fill("new kernel");
    await page.keyboard.press("Enter");
    await page.getByText("server-1 gets no new requests.").waitFor();
    await page.getByText("new kernel").first().waitFor();
    await page.getByRole("button", { name: "End maintenance…" }).click();
    await page.getByRole("button", { name: "End maintenance", exact: true }).click();
    await page.getByRole("button", { name: "Maintenance…" }).waitFor();
  }));

test("Consul UI URLs open the corresponding service and node tabs", () =>
  withPage({}, async (page, ui) => {
    const current = () =>
      page
        .getByRole("navigation", { name: /^Parts of/ })
        .locator("[aria-current]")
        .innerText();
    for (const [path, tab] of [
      ["services/payments/topology", "Topology"],
      ["services/payments/instances?filter=v2&status=passing&sort=Status:asc", "Instances"],
      ["services/payments/routing", "Routing"],
      ["services/payments/instances/app-2/payments-1/health-checks", "Health checks"],
      ["services/payments/instances/app-2/payments-1/metadata", "Tags and metadata"],
      ["services/payments/instances/app-2/payments-1/tags-and-meta", "Tags and metadata"],
      ["services/payments/app-2/payments-1", "Health checks"],
      ["nodes/app-2/service-instances", "Service instances"],
      ["nodes/app-2/round-trip-time", "Round-trip time"],
    ]) {
      await page.goto(ui + path);
      await page.getByRole("navigation", { name: /^Parts of/ }).waitFor();
      assert.ok((await current()).startsWith(tab), path);
    }
    await page.goto(`${ui}services/payments/instances?filter=v2`);
    await page.getByRole("link", { name: "payments-2" }).waitFor();
    assert.equal(await page.getByRole("link", { name: "payments-1" }).count(), 0);
    await page.goto(`${ui}services?kind=not-in-mesh`);
    await page.getByRole("combobox", { name: "All kinds" }).waitFor();
    assert.equal(await page.getByRole("link", { name: "payments" }).count(), 0);
  }));

test("HTML in names, tags and check output is rendered as text", () =>
  withPage({}, async (page, ui, { api }) => {
    const name = "<img src=x onerror=alert(1)>";
    await api.put("/v1/catalog/register", {
      Node: "outside",
      Address: api.address,
      Service: { ID: "markup", Service: name, Tags: [name] },
      Check: { Name: name, ServiceID: "markup", Status: "passing", Output: name },
    });
    for (const path of ["", "/tags", "/instances", "/intentions", "/routing"]) {
      await page.goto(`${ui}services/${encodeURIComponent(name)}${path}`);
      await page.getByRole("heading", { level: 1, name }).waitFor();
      await loaded(page);
      assert.equal(await page.locator("img").count(), 0);
    }
    await page.goto(`${ui}nodes/outside`);
    await page.getByText(name).first().waitFor();
    assert.equal(await page.locator("img").count(), 0);
    await api.put("/v1/catalog/deregister", { Node: "outside" });
  }));
