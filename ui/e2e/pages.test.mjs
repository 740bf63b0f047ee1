import assert from "node:assert/strict";
import test from "node:test";

import { withPage } from "./browser.mjs";
import { accessibilityProblems, coveredLabels, cutOffParts, loaded } from "./inspect.mjs";

/** One URL path for each screen. */
const SCREENS = [
  "overview",
  "overview/server-status",
  "traffic",
  "traffic?source=api&destination=payments",
  "refusals",
  "changes",
  "services",
  "services/web/topology",
  "services/payments/instances",
  "services/api/intentions",
  "services/search/routing",
  "services/payments/tags",
  "services/search/canary",
  "services/edge/gateway",
  "nodes",
  "nodes/app-1/health-checks",
  "kv/",
  "kv/app/name/edit",
  "sessions",
  "intentions",
  "config",
  "config/proxy-defaults/global",
  "namespaces",
  "acls/tokens",
  "proxies",
  "certificates",
  "peers",
  "diagnostics",
];
/** Additional tabs and forms. They reuse the components of the screens above, so they are only checked for clipping. */
const PARTS = [
  "services/stock/intentions",
  "services/payments/instances/app-2/payments-1/health-checks",
  "services/payments/instances/app-2/payments-1/tags-and-meta",
  "nodes/app-1/service-instances",
  "nodes/app-1/round-trip-time",
  "nodes/app-1/lock-sessions",
  "nodes/app-1/metadata",
  "routing-config/search",
  "config/create",
  "config/kv-history/app",
  "intentions/create?source=web&destination=stock",
  "intentions/peer:west:default:report:default:default:api",
  "kv/create",
  "acls/policies",
  "acls/roles",
  "acls/auth-methods",
  "acls/tokens/create",
  "acls/policies/create",
  "proxies/app-1/web-sidecar-proxy",
];

/** Opens each screen and returns the problems that `inspect` reports. */
async function problemsOf(options, screens, inspect) {
  const problems = [];
  await withPage(options, async (page, ui, { api }) => {
    await api.put("/v1/kv/app/name", "value");
    const { ID } = await api.put("/v1/session/create", { Name: "nightly-report", Node: "app-1" });
    for (const screen of screens) {
      await page.goto(ui + screen);
      await loaded(page);
      problems.push(...(await inspect(page)).map((problem) => `${screen}: ${problem}`));
    }
    await api.put(`/v1/session/destroy/${ID}`);
  });
  return problems;
}

/** Returns overlapping graph labels and the accessibility violations in both themes. */
async function visibleProblems(page) {
  const problems = await coveredLabels(page);
  for (const colorScheme of ["light", "dark"]) {
    await page.emulateMedia({ colorScheme });
    problems.push(...(await accessibilityProblems(page)).map((problem) => `${colorScheme}: ${problem}`));
  }
  return problems;
}

test("no screen has accessibility or Content Security Policy violations", async () => {
  assert.deepEqual(await problemsOf({}, SCREENS, visibleProblems), []);
});

test("screens are accessible and have no clipped text at a width of 360 pixels", async () => {
  assert.deepEqual(
    await problemsOf({ width: 360 }, SCREENS, async (page) => [
      ...(await cutOffParts(page)),
      ...(await visibleProblems(page)),
    ]),
    [],
  );
  assert.deepEqual(await problemsOf({ width: 360 }, PARTS, cutOffParts), []);
});

test("cutOffParts detects clipped text", () =>
  withPage({ width: 360 }, async (page, ui) => {
    await page.goto(`${ui}diagnostics`);
    await loaded(page);
    await page.getByRole("navigation", { name: "Screens" }).evaluate((bar) => (bar.scrollLeft = 0));
    await page
      .getByRole("link", { name: "Server status" })
      .evaluate((link) => Object.assign(link.style, { width: "30px", overflow: "hidden", whiteSpace: "nowrap" }));
    const found = await cutOffParts(page);
    for (const text of ["Diagnostics", "Server status"]) assert.ok(found.includes(`cut off: ${text}`), found.join());
  }));
