// A single server with access control, for tests of permissions that do not need the shop.
import { randomUUID } from "node:crypto";

import { until } from "./machines.mjs";

/** Starts a server whose default policy is deny. `api` uses a management token, and the page starts without one. */
export async function startSecured(machines) {
  const token = randomUUID();
  const tokens = `tokens { initial_management = "${token}" agent = "${token}" }`;
  const acl = `-hcl=acl { enabled = true default_policy = "deny" ${tokens} }`;
  const api = Object.assign(machines.agent("server-1", 11, ["-dev", acl]), { token });
  await until("the first token works", () => api.get("/v1/acl/token/self"));
  /** Opens `address` with a new token that has the given rules. */
  const openWith = async (page, address, Rules) => {
    const { ID } = await api.put("/v1/acl/policy", { Name: randomUUID(), Rules });
    const { SecretID } = await api.put("/v1/acl/token", { Policies: [{ ID }] });
    await page.goto(address);
    await page.evaluate((secret) => sessionStorage.setItem("weft-token", secret), SecretID);
    await page.reload();
  };
  return { api, ui: api.ui, openWith };
}
