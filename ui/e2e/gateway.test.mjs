import test from "node:test";

import { withPage } from "./browser.mjs";

const section = (page, name) => page.getByRole("region", { name, exact: true });

test("gateway page shows status, routes with request rates, and certificates", () =>
  withPage({}, async (page, ui) => {
    await page.goto(`${ui}services`);
    await page.getByRole("link", { name: /^edge/ }).click();
    await section(page, "Status").getByText("Configuration accepted").waitFor();
    const listener = section(page, "Request path").getByRole("listitem").filter({ hasText: "secure, port 8443" });
    await listener.getByText("HTTP with TLS").waitFor();
    const rule = listener
      .getByRole("listitem")
      .filter({ hasText: "shop.example" })
      .getByRole("listitem")
      .filter({ hasText: "/orders*" });
    await rule.getByRole("link", { name: "web" }).waitFor();
    await rule.getByText(/^[\d.]+\/s$/).waitFor();
    await section(page, "Certificates")
      .getByRole("listitem")
      .filter({ hasText: "inline-certificate shop" })
      .getByText("expires in 90 d")
      .waitFor();
  }));

test("unattached route is shown with its reason on the gateway page and in diagnostics", () =>
  withPage({}, async (page, ui, { api }) => {
    await api.put("/v1/config", {
      Kind: "http-route",
      Name: "lost",
      Parents: [{ Name: "edge", SectionName: "misspelt" }],
      Rules: [{ Services: [{ Name: "web" }] }],
    });
    const { Message } = (await api.get("/v1/config/http-route/lost")).Status.Conditions.find(
      ({ Status }) => Status === "False",
    );
    await page.goto(`${ui}services/edge`);
    await section(page, "Request path").getByText("not attached to a listener").waitFor();
    await section(page, "Request path").locator(".status.fails").getByText(Message).waitFor();
    await page.getByRole("link", { name: /^Diagnostics/ }).click();
    await page.getByRole("link", { name: "http-route lost" }).first().click();
    await page.getByRole("heading", { level: 1, name: "http-route lost" }).waitFor();
  }));

test("expiring gateway certificate is reported as a finding and later shown as expired", () =>
  withPage({}, async (page, ui, shop) => {
    await shop.serveCertificate("short", 8);
    await page.goto(`${ui}overview`);
    await page
      .getByRole("region", { name: "Problems" })
      .getByText(/gateway edge serves the inline-certificate short, which expire/)
      .waitFor();
    await page.getByRole("link", { name: /^a certificate expired/ }).click();
    await section(page, "Gateways")
      .getByRole("listitem")
      .filter({ hasText: "inline-certificate short" })
      .getByText(/^expired .* ago$/)
      .waitFor();
  }));
