import assert from "node:assert/strict";
import test from "node:test";

import { withCluster, withPage } from "./browser.mjs";
import { until } from "./cluster/machines.mjs";
import { startEmpty } from "./cluster/others.mjs";
import { paymentShares } from "./cluster/shop.mjs";

const versionsOf = (page) => page.getByRole("region", { name: "History" }).getByRole("button", { name: /index \d+$/ });

/** Opens the version at `place`, counted from the newest, and returns the dialog that restores it. */
async function openRestore(page, place) {
  await versionsOf(page).nth(place).click();
  await page.getByRole("button", { name: "Restore this version…" }).click();
  return page.getByRole("dialog");
}

test("history of an entry shows authors and diffs, and restores a version after a preview", () =>
  withPage({}, async (page, ui, { api }) => {
    await api.put("/v1/config", paymentShares(70, 30));
    await api.put("/v1/config", paymentShares(50, 50));
    await page.goto(`${ui}config/service-splitter/payments`);
    await page.getByRole("button", { name: /Initial Management Token current, index/ }).click();
    assert.match(await page.getByRole("region", { name: "Difference" }).innerText(), /"Weight": 70[^]*"Weight": 50/);
    const dialog = await openRestore(page, 1);
    await dialog.getByText("would go 70 % to v1, 30 % to v2, now 50 % to v1, 50 % to v2.").waitFor();
    await dialog.getByRole("button", { name: "Restore" }).click();
    await page.getByText(/service-splitter payments is restored\. Applied to \d+ of \d+ prox/).waitFor();
    assert.deepEqual((await api.get("/v1/config/service-splitter/payments")).Splits, paymentShares(70, 30).Splits);
  }));

test("deleted entry is restored in its namespace", () =>
  withCluster(startEmpty, {}, async (page, ui, { api }) => {
    const path = "/v1/config/service-defaults/db?ns=shop";
    await api.put("/v1/namespace", { Name: "shop" });
    await api.put("/v1/config", {
      Kind: "service-defaults",
      Name: "db",
      Namespace: "shop",
      Protocol: "grpc",
      Meta: { Hash: "x" },
    });
    await api.delete(path);
    await page.goto(`${ui}config/service-defaults/shop%2Fdb`);
    await page.getByRole("button", { name: /deleted, index/ }).waitFor();
    await (await openRestore(page, 1)).getByRole("button", { name: "Restore" }).click();
    await page.getByText("service-defaults shop/db is restored.").waitFor();
    const { Protocol, Meta } = await api.get(path);
    assert.deepEqual([Protocol, Meta], ["grpc", { Hash: "x" }]);
  }));

test("restoring a deleted intention leaves the other intentions of its destination unchanged", () =>
  withCluster(startEmpty, {}, async (page, ui, { api }) => {
    const states = [{ web: "allow", api: "allow" }, { web: "allow", api: "deny" }, { api: "deny" }];
    for (const actions of states) {
      const Sources = Object.entries(actions).map(([Name, Action]) => ({ Name, Action }));
      await api.put("/v1/config", { Kind: "service-intentions", Name: "db", Sources });
    }
    await page.goto(`${ui}intentions/default:default:web:default:default:db`);
    await page.getByRole("button", { name: /deleted, index/ }).waitFor();
    assert.equal(await versionsOf(page).count(), 2);
    await page.getByRole("button", { name: /^\d\d:\d\d:\d\d index \d+$/ }).waitFor();
    await (await openRestore(page, 1)).getByRole("button", { name: "Restore" }).click();
    await page.getByText("The intention web → db is restored.").waitFor();
    const { Sources } = await api.get("/v1/config/service-intentions/db");
    assert.deepEqual(Object.fromEntries(Sources.map(({ Name, Action }) => [Name, Action])), {
      web: "allow",
      api: "deny",
    });
  }));

test("version of a certificate cannot be restored, because history lacks its key", () =>
  withPage({}, async (page, ui, { api, serveCertificate, reset }) => {
    await serveCertificate("retired", 3_600);
    await reset();
    await api.delete("/v1/config/inline-certificate/retired");
    await page.goto(`${ui}config/inline-certificate/retired`);
    await versionsOf(page).nth(1).click();
    await page.getByText("This version cannot be restored, because history stores no secrets.").waitFor();
    assert.doesNotMatch(await page.getByRole("region", { name: "Difference" }).innerText(), /PRIVATE KEY/);
  }));

/** Starts dc1 and its secondary datacenter dc2. */
async function startSecondary(machines) {
  const flags = ["-server", "-bootstrap-expect=1", '-hcl=primary_datacenter = "dc1"'];
  const api = machines.agent("server-1", 11, flags);
  await api.hasLeader();
  machines.agent("server-2", 12, [...flags, "-datacenter=dc2", `-retry-join-wan=${api.address}`], "dc2");
  return { api, ui: api.ui };
}

test("history in a secondary datacenter leads to the primary for a restore", () =>
  withCluster(startSecondary, {}, async (page, ui, { api }) => {
    const path = "config/service-defaults/db";
    for (const Protocol of ["http", "grpc"]) {
      await api.put("/v1/config", { Kind: "service-defaults", Name: "db", Protocol });
      await until("dc2 has the entry", async () => (await api.get(`/v1/${path}?dc=dc2`)).Protocol === Protocol);
    }
    await page.goto(ui.replace("dc1", "dc2") + path);
    await versionsOf(page).nth(1).click();
    await page.getByRole("link", { name: "Restore it in the primary datacenter, dc1" }).click();
    await page.waitForURL(ui + path);
  }));
