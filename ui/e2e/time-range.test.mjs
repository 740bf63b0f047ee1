import assert from "node:assert/strict";
import test from "node:test";

import { withPage } from "./browser.mjs";
import { accessibilityProblems, coveredLabels, cutOffParts, loaded } from "./inspect.mjs";

const HOUR = 3_600_000;
const button = (page, name) => page.getByRole("button", { name, exact: true });

const EVIDENCE = {
  Confidence: "medium",
  BeganMillis: Date.now() - HOUR,
  Observations: ["33 % of 900 requests failed, and 0 % of 2,700 before"],
  Changes: [{ AtMillis: Date.now() - HOUR - 20_000, Summary: "payments v2 was registered" }],
  Gaps: ["app-3 has not reported"],
  Affected: ["api", "web"],
};

/** Replaces the responses for `path` with the result of `change`, which gets the agent's response. */
const rewrite = (page, path, change) =>
  page.route(path, async (route) => route.fulfill({ json: change(await (await route.fetch()).json()) }));

test("long range is stored in the URL, shows times without data as unknown, and is kept by links", () =>
  withPage({}, async (page, ui) => {
    await page.goto(`${ui}traffic`);
    await button(page, "6h").click();
    await page.getByRole("heading", { name: "The last 6 hours" }).waitFor();
    assert.equal(page.url(), `${ui}traffic?range=6h`);
    await page.getByText("Shaded times have no data.").waitFor();
    await page.locator("[data-box=payments]").click();
    await page.getByRole("heading", { name: "Incoming traffic, last 6 hours" }).waitFor();
    const chart = page.getByRole("slider", { name: "Request rate over time" });
    await chart.press("Home");
    assert.match(await chart.getAttribute("aria-valuetext"), /requests no data$/);
  }));

test("range before the retained history is an error, from which the user can return", () =>
  withPage({}, async (page, ui) => {
    await page.goto(`${ui}traffic?range=1h&until=${Date.now() - 48 * HOUR}`);
    await page.getByRole("alert").getByText("history.out_of_range").waitFor();
    assert.equal(await page.getByText(/^No calls/).count(), 0);
    await button(page, "Back to now").click();
    await page.getByRole("link", { name: "web calls api" }).waitFor();
  }));

test("past range shows the findings of that time and is not read again", () =>
  withPage({}, async (page, ui, { api }) => {
    // The shop is too young to have a past, so its current traffic stands in for every range.
    const traffic = await api.get("/v1/internal/ui/traffic?window=15m");
    const reads = [];
    await page.route(/ui\/traffic\?.*until=/, (route) => {
      reads.push(route.request().url());
      return route.fulfill({ json: traffic });
    });
    const anomaly = { ID: "calls.failing", Source: "api", Destination: "payments", Outage: true, CausedBy: null };
    await page.route("**/v1/internal/ui/anomalies?at=*", (route) =>
      route.fulfill({
        json: {
          Anomalies: [{ ...anomaly, Detail: "payments failed last night", Hint: "", Evidence: EVIDENCE }],
          NotEnoughData: [{ Source: "web", Destination: "search" }],
        },
      }),
    );
    await page.goto(`${ui}traffic?range=15m`);
    await button(page, "Earlier").click();
    const findings = page.getByRole("region", { name: "Findings at the selected time" });
    await findings.getByText("Not enough data for web → search.").waitFor();
    await findings.getByText(/^Evidence: medium confidence, began at .*, 1 gap$/).click();
    await findings.getByText("app-3 has not reported").waitFor();
    // Wait for two reports of the agents, each of which would reload a live range.
    for (let report = 0; report < 2; report++) await page.waitForResponse(/ui\/traffic\?window=1m$/);
    assert.equal(reads.length, 1);
    await page.getByLabel("End of the range").fill("2020-03-04T03:10");
    await page.waitForURL(`${ui}traffic?range=15m&until=${new Date("2020-03-04T03:10").getTime()}`);
    await button(page, "Back to now").click();
    await findings.waitFor({ state: "detached" });
  }));

test("graph is grouped by service, version or instance", () =>
  withPage({}, async (page, ui) => {
    await page.goto(`${ui}traffic`);
    const payments = page.locator("[data-box=payments]");
    await payments.getByText("v2").waitFor();
    await page.getByLabel("Group by").selectOption("service");
    await payments.getByText("v2").waitFor({ state: "detached" });
    await page.getByLabel("Group by").selectOption("instance");
    await payments.getByText(/^payments-2/).waitFor();
    await page
      .getByRole("row", { name: /api calls payments payments-2/ })
      .getByText("500", { exact: true })
      .waitFor();
    assert.deepEqual(await coveredLabels(page), []);
    await page.getByLabel("Group by").selectOption("version");
    await payments.getByText("v2", { exact: true }).waitFor();
    assert.equal(page.url(), `${ui}traffic?by=version`);
  }));

test("call panel lists the instances of both sides, also in a narrow window", () =>
  withPage({ width: 360 }, async (page, ui) => {
    await page.goto(`${ui}traffic?range=1h&source=api&destination=payments`);
    const called = page.getByRole("table", { name: "Called instances" });
    await called.getByRole("row", { name: /^payments-2.* app-2, v2 .* \d+ %/ }).waitFor();
    await page.getByRole("table", { name: "Calling instances" }).getByRole("row", { name: /^api/ }).waitFor();
    await loaded(page);
    assert.deepEqual([...(await cutOffParts(page)), ...(await accessibilityProblems(page))], []);
  }));

test("call panel shows timeouts, gRPC codes and TCP signals", () =>
  withPage({}, async (page, ui) => {
    const signals = {
      Timeouts: 7,
      GRPCStatuses: { UNAVAILABLE: 3 },
      Connections: {
        Closed: 12,
        ClosedBySource: 2,
        ClosedByDestination: 10,
        MeanLifetimeMillis: 40,
        Responses: 5,
        FirstByteP50Millis: 3,
        FirstByteP95Millis: 1_200,
        Stalled: 1.5,
      },
    };
    await rewrite(page, /ui\/traffic\?window=1m$/, (report) => ({
      ...report,
      Calls: report.Calls.map((call) => ({ ...call, ...signals })),
    }));
    await page.goto(`${ui}traffic?source=api&destination=payments`);
    for (const text of [
      /^Timeouts7$/,
      "UNAVAILABLE: 3",
      "10 by the destination",
      "p95 1.2 s",
      "1.5 on average",
      /^500: [\d.]+ %$/,
    ])
      await page.getByRole("complementary").getByText(text).waitFor();
    await page.unrouteAll({ behavior: "ignoreErrors" });
  }));

test("evidence is shown in the diagnostics, the overview and the explanation", () =>
  withPage({}, async (page, ui) => {
    await rewrite(page, "**/v1/internal/ui/diagnostics*", (report) => ({
      ...report,
      Findings: report.Findings.map((finding) => ({ ...finding, Evidence: EVIDENCE })),
    }));
    await rewrite(page, "**/v1/agent/explain/call*", (explanation) => ({ ...explanation, Evidence: EVIDENCE }));
    await page.goto(`${ui}diagnostics`);
    await page.getByText(EVIDENCE.Observations[0]).first().waitFor();
    await page.goto(`${ui}overview`);
    const entry = page.getByRole("listitem").filter({ has: page.getByRole("heading", { name: "web → stock" }) });
    await entry.getByText(/^Evidence: medium confidence/).click();
    await entry.getByText("payments v2 was registered").waitFor();
    await entry.getByRole("button", { name: "Why?" }).click();
    await page.getByRole("dialog").getByText("app-3 has not reported").waitFor();
    await page.unrouteAll({ behavior: "ignoreErrors" });
  }));

test("overview says that the checks are still running when a call starts to fail without a finding", () =>
  withPage({}, async (page, ui) => {
    const warning = { Node: "", ID: "test", Group: "Servers", Status: "warning", Detail: "one server", Hint: "" };
    await page.route("**/v1/internal/ui/diagnostics*", (route) =>
      route.fulfill({ json: { Findings: [warning], Complete: true } }),
    );
    await rewrite(page, /ui\/traffic\?window=1m$/, (report) => {
      const outage = { Requests: 100, Failures: 40, SinceMillis: report.FromMillis + 30_000 };
      return {
        ...report,
        Calls: report.Calls.map((call) => (call.Destination === "currency" ? { ...call, ...outage } : call)),
      };
    });
    await page.goto(`${ui}overview`);
    await page.getByRole("heading", { level: 1, name: "1 problem so far, checks are still running" }).waitFor();
    await page.getByText(/Requests are failing: .*api → currency/).waitFor();
    await page.unrouteAll({ behavior: "ignoreErrors" });
  }));

test("restore is marked for every service and cannot be undone", () =>
  withPage({}, async (page, ui) => {
    const restore = { Index: 9, AtMillis: Date.now() - 120_000, Kind: "restore", Summary: "a snapshot was restored" };
    const Changes = [{ ...restore, Name: "", Node: "", AccessorID: "", Who: "" }];
    await page.route("**/v1/internal/ui/changes*", (route) =>
      route.fulfill({ json: { Index: 9, KnownAfter: 0, Changes } }),
    );
    await page.goto(`${ui}services/api/topology`);
    await page
      .getByRole("list", { name: "Latest changes" })
      .getByRole("link", { name: /snapshot was restored/ })
      .click();
    await page.getByText("It cannot be undone.").waitFor();
    assert.equal(await button(page, "Undo…").count(), 0);
  }));
