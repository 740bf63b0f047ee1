import test from "node:test";

import { withPage } from "./browser.mjs";

const section = (page, name) => page.getByRole("region", { name, exact: true });

test("a gateway shows its listeners, routes, certificates and status", () =>
  withPage({}, async (page, ui) => {
    await page.goto(`${ui}services`);
    await page.getByRole("link", { name: /^edge/ }).click();
    await section(page, "Status").getByText("The gateway can be served").waitFor();
    await section(page, "Listeners").getByRole("listitem").filter({ hasText: "secure, port 8443" }).getByText("http with TLS, for shop.example").waitFor();
    await section(page, "Routes").getByText("on plain and secure").waitFor();
    await section(page, "Routes").getByRole("listitem").filter({ hasText: "/orders…" }).getByRole("link", { name: "web" }).waitFor();
    await section(page, "Certificates").getByRole("listitem").filter({ hasText: "inline-certificate shop" }).getByText("expires in 90 d").waitFor();
  }));

test("a route that the gateway cannot serve has the servers' reason, also among the findings", () =>
  withPage({}, async (page, ui, { api }) => {
    await api.put("/v1/config", { Kind: "http-route", Name: "lost", Parents: [{ Name: "edge", SectionName: "misspelt" }], Rules: [{ Services: [{ Name: "web" }] }] });
    const { Message } = (await api.get("/v1/config/http-route/lost")).Status.Conditions.find(({ Status }) => Status === "False");
    await page.goto(`${ui}services/edge`);
    await section(page, "Routes").getByText("on no listener").waitFor();
    await section(page, "Routes").locator(".status.fails").getByText(Message).waitFor();
    await page.getByRole("link", { name: /^Diagnostics/ }).click();
    await page.getByRole("link", { name: "http-route lost" }).first().click();
    await page.getByRole("heading", { level: 1, name: "http-route lost" }).waitFor();
  }));

test("a gateway's certificate that expires is a finding, and counts as the next one", () =>
  withPage({}, async (page, ui, shop) => {
    await shop.serveCertificate("short", 8);
    await page.goto(`${ui}overview`);
    await page.getByRole("region", { name: "What needs a look" }).getByText(/gateway edge serves the inline-certificate short, which expire/).waitFor();
    await page.getByRole("link", { name: /^a certificate expired/ }).click();
    await section(page, "Gateways").getByRole("listitem").filter({ hasText: "inline-certificate short" }).getByText(/^expired .* ago$/).waitFor();
  }));
