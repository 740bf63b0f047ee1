import assert from "node:assert/strict";
import test from "node:test";

import { withCluster, withPage } from "./browser.mjs";
import { until } from "./cluster/machines.mjs";
import { startEmpty, startPair } from "./cluster/others.mjs";

const entries = (page) => page.getByRole("region", { name: "Problems" }).getByRole("listitem");
const entryOf = (page, name) => entries(page).filter({ has: page.getByRole("link", { name, exact: true }) });
/** Masks the numbers in a text, because they change between two reads. */
const withoutFigures = (text) => text.toLowerCase().replace(/[\d.,]+/g, "#");

/** Records every `h1` text that the page displays, and returns a function that lists them. */
async function recordHeadings(page) {
  await page.addInitScript(() => {
    window.headings = new Set();
    new MutationObserver(() => window.headings.add(document.querySelector("h1")?.textContent)).observe(document, {
      childList: true,
      subtree: true,
      characterData: true,
    });
  });
  return () => page.evaluate(() => [...window.headings]);
}

test("overview and diagnostics show exactly the findings that the agents report", () =>
  withPage({}, async (page, ui, { api }) => {
    const headings = await recordHeadings(page);
    for (const [screen, texts] of [
      ["overview", ".attention .detail"],
      ["diagnostics", ".diagnostic-problems :is(h3, .detail)"],
    ]) {
      await page.goto(ui + screen);
      await until(`${screen} has the findings`, async () => {
        await page
          .getByRole("button", { name: "Show all consequences" })
          .evaluateAll((buttons) => buttons.forEach((button) => button.click()));
        const { Findings } = await api.get("/v1/internal/ui/diagnostics");
        assert.ok(Findings.some(({ Subject }) => Subject.Source === "web" && Subject.Name === "stock"));
        assert.deepEqual(
          new Set((await page.locator(texts).allInnerTexts()).map(withoutFigures)),
          new Set(Findings.map(({ Detail }) => withoutFigures(Detail))),
        );
        return true;
      });
      assert.ok(!(await headings()).includes("All is well"));
    }
  }));

test("findings are grouped under their cause, and only complete commands can be copied", () =>
  withPage({}, async (page, ui) => {
    const finding = (Name, CausedBy, Hint) => ({
      Node: "",
      ID: "test",
      Group: "Mesh",
      Status: "critical",
      Detail: `${Name} is down`,
      Hint,
      Subject: { Kind: "node", Name, Source: "" },
      CausedBy,
    });
    const several = (length, make) => Array.from({ length }, (_, index) => make(index));
    const Findings = [
      finding("first", null, "run weft members"),
      ...several(11, (index) => finding(`effect-${index}`, 0, "run weft monitor")),
      ...several(8, (index) => finding(`cause-${index}`, null, "run weft force-leave NAME")),
    ];
    await page.route("**/v1/internal/ui/diagnostics*", (route) =>
      route.fulfill({ json: { Findings, Complete: true } }),
    );
    await page.goto(`${ui}overview`);
    await page.getByRole("heading", { level: 1, name: "9 problems need attention" }).waitFor();
    await page.getByText("cause-7 is down").first().waitFor();
    assert.equal(await page.getByRole("button", { name: /^Copy/ }).count(), 1);
    await entryOf(page, "first").getByRole("button", { name: "Show all consequences" }).press("Enter");
    await entryOf(page, "first").getByText("effect-10 is down").waitFor();
    await page.goto(`${ui}diagnostics?filter=effect-10`);
    await page
      .getByRole("listitem")
      .filter({ has: page.getByRole("heading", { name: "first is down" }) })
      .getByText("effect-10 is down")
      .waitFor();
  }));

test("refused call is explained and succeeds after it is allowed", () =>
  withPage({}, async (page, ui, { callFromWeb }) => {
    await page.goto(`${ui}overview`);
    const entry = entryOf(page, "web → stock");
    await entry.getByRole("button", { name: "Why?" }).click();
    await page.getByRole("heading", { name: "web calls stock" }).waitFor();
    await page
      .locator(".verdict.fails")
      .getByText(/intention/)
      .waitFor();
    await page.keyboard.press("Escape");
    await entry.getByRole("button", { name: "Allow…" }).click();
    await page.getByRole("button", { name: "Allow", exact: true }).click();
    await page.getByText(/web may call stock\. Applied to \d+ of \d+ prox/).waitFor();
    assert.equal(await callFromWeb("stock"), 200);
  }));

test("unknown verdict is styled differently from success and failure", () =>
  withPage({}, async (page, ui) => {
    const looks = [];
    // Reuse the agent's real explanation and replace only the verdict, because only the styling is tested.
    let explanation;
    for (const [Verdict, word] of [
      ["works", "Works."],
      ["fails", "Fails."],
      ["unknown", "Not known."],
    ]) {
      await page.route("**/v1/agent/explain/call*", async (route) =>
        route.fulfill({ json: { ...(explanation ??= await (await route.fetch()).json()), Verdict } }),
      );
      await page.goto(`${ui}traffic?source=web&destination=api`);
      await page.getByRole("button", { name: "Why?" }).click();
      const verdict = page.locator(".verdict", { hasText: word });
      looks.push(
        await verdict.evaluate((box) => [getComputedStyle(box).borderColor, box.querySelector("svg").innerHTML]),
      );
      await page.unrouteAll({ behavior: "ignoreErrors" });
    }
    for (const part of [0, 1]) assert.equal(new Set(looks.map((look) => look[part])).size, 3);
  }));

test("overview never shows 'All is well' when the token cannot read all findings", async () => {
  for (const user of ["reader", "anonymous"]) {
    await withPage({ user }, async (page, ui) => {
      const headings = await recordHeadings(page);
      await page.goto(`${ui}overview`);
      await page
        .getByRole("status")
        .filter({ hasText: /may not read all findings|findings cannot be read/ })
        .getByRole("button", { name: "Sign in…" })
        .waitFor();
      assert.ok(!(await headings()).includes("All is well"));
    });
  }
});

test("overview shows 'All is well' when there are no findings", () =>
  withCluster(startEmpty, {}, async (page, ui, { api }) => {
    await page.goto(`${ui}overview`);
    await page.getByRole("heading", { level: 1, name: "All is well" }).waitFor();
    const { Findings, Nodes } = await api.get("/v1/internal/ui/diagnostics");
    assert.deepEqual([Findings, Nodes.Pending ?? [], Nodes.Reported], [[], [], 1]);
  }));

test("node is reported and becomes removable after its agent crashes", () =>
  withCluster(startPair, {}, async (page, ui, { api, client }) => {
    await page.goto(`${ui}nodes/app-1`);
    await page.getByText(/alive for/).waitFor();
    assert.equal(await page.getByRole("button", { name: "Remove…" }).count(), 0);
    await client.crash();
    await page.goto(`${ui}overview`);
    await entryOf(page, "app-1").first().getByRole("link", { name: "app-1", exact: true }).click({ timeout: 60_000 });
    await page.getByRole("button", { name: "Remove…" }).click();
    await page.getByRole("button", { name: "Remove", exact: true }).click();
    await page.getByText("app-1 is removed.").waitFor();
    await until("the node is gone", async () => (await api.get("/v1/catalog/nodes")).length === 1);
    await page.goto(`${ui}nodes/app-1`);
    await page.getByText("There is no node app-1").waitFor();
  }));
