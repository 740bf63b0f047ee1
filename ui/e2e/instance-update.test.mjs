import assert from "node:assert/strict";
import test from "node:test";

import { withCluster, withPage } from "./browser.mjs";
import { startEmpty } from "./cluster/others.mjs";
import { accessibilityProblems, cutOffParts } from "./inspect.mjs";

const DB = { ID: "db-1", Name: "db", Tags: ["v1", "old"], Meta: { version: "1", owner: "shop" } };
const SCREEN = "services/db/instances/server-1/db-1/metadata";
const valuesOf = async (api, query = "") => {
  const { Tags, Meta, Weights } = await api.get(`/v1/agent/service/db-1${query}`);
  return { Tags, Meta, Weights };
};

test("tags, metadata and weights are edited in place and reset to the definition", () =>
  withCluster(startEmpty, { width: 360 }, async (page, ui, { api }) => {
    await api.put("/v1/agent/service/register", DB);
    const registered = await valuesOf(api);
    await page.goto(ui + SCREEN);
    await page.getByRole("button", { name: "Edit…" }).click();
    await page.getByRole("button", { name: "Remove tag old" }).click();
    await page.getByLabel("Tag 2").fill("canary");
    await page.getByRole("button", { name: "Remove metadata owner" }).click();
    await page.getByLabel("Value 1").fill("2");
    await page.getByLabel("While passing").fill("five");
    await page.getByText("Each weight must be a whole number.").waitFor();
    assert.deepEqual([...(await cutOffParts(page)), ...(await accessibilityProblems(page))], []);
    await page.getByLabel("While passing").fill("5");
    await page.getByRole("button", { name: "Save" }).click();
    await page.getByText("v1, canary").waitFor();
    assert.deepEqual(await valuesOf(api), {
      Tags: ["v1", "canary"],
      Meta: { version: "2" },
      Weights: { Passing: 5, Warning: 1 },
    });
    await page.getByText("Differs from its definition: tag canary added, tag old removed").waitFor();
    await page.getByRole("button", { name: "Reset…" }).click();
    await page.getByRole("dialog").getByRole("button", { name: "Reset" }).click();
    await page.getByText("v1, old").waitFor();
    assert.deepEqual(await valuesOf(api), registered);
  }));

test("concurrent update of an instance in a namespace is kept together with the user's edits", () =>
  withCluster(startEmpty, {}, async (page, ui, { api }) => {
    await api.put("/v1/namespace", { Name: "shop" });
    await api.put("/v1/agent/service/register", { ...DB, Namespace: "shop" });
    await page.goto(`${ui}services/shop%2Fdb/instances/server-1/shop%2Fdb-1/metadata`);
    await page.getByRole("button", { name: "Edit…" }).click();
    await page.getByLabel("Tag 3").fill("mine");
    await api.put("/v1/agent/service/update/db-1?ns=shop", { AddTags: ["theirs"] });
    await page.getByRole("button", { name: "Save" }).click();
    await page.getByRole("button", { name: "Look again" }).click();
    await page.getByRole("button", { name: "Remove tag theirs" }).waitFor();
    await page.getByRole("button", { name: "Save" }).click();
    await page.getByText("Updated shop/db-1").waitFor();
    assert.deepEqual((await valuesOf(api, "?ns=shop")).Tags.toSorted(), ["mine", "old", "theirs", "v1"]);
  }));

test("tag that follows a check shows the check's result and cannot be edited", () => {
  let status = 200;
  const start = async (machines) => {
    const cluster = await startEmpty(machines);
    machines.application(cluster.api.address, 7_001, () => status);
    return cluster;
  };
  return withCluster(start, {}, async (page, ui, { api }) => {
    const TagChecks = [{ Tag: "primary", HTTP: `http://${api.address}:7001/primary`, Interval: "1s" }];
    await api.put("/v1/agent/service/register", { ...DB, TagChecks });
    await page.goto(ui + SCREEN);
    await page.getByText("present: the http check, every 1s, is passing").waitFor();
    await page.getByText("v1, old, primary").waitFor();
    await page.getByRole("button", { name: "Edit…" }).click();
    await page.getByRole("button", { name: "Remove tag old" }).waitFor();
    assert.equal(await page.getByRole("button", { name: "Remove tag primary" }).count(), 0);
    await page.getByRole("button", { name: "Cancel" }).click();
    status = 503;
    await page.getByText("absent: the http check, every 1s, is critical").waitFor();
    await page.getByText("v1, old", { exact: true }).waitFor();
  });
});

test("instance on another node shows the command that updates it there", () =>
  withPage({}, async (page, ui) => {
    await page.goto(`${ui}services/payments/instances/app-2/payments-1/metadata`);
    await page.getByRole("button", { name: "Edit…" }).click();
    await page.getByText("Only the agent on app-2 can change this instance").waitFor();
    await page.getByText("weft services update payments-1").waitFor();
  }));
