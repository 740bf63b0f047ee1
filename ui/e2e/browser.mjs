// Starts the browser and the clusters for the tests. Requires `npm run build`, Debian's chromium (or a path in
// CHROMIUM), and the path of the weft binary in WEFT.
import { chromium } from "playwright-core";

import { Machines } from "./cluster/machines.mjs";
import { SHOP_HOST, startShop } from "./cluster/shop.mjs";

/** Console errors that do not fail a test: HTTP error statuses, and a warning about pages without HTTPS. */
const EXPECTED = /the server responded with a status|Cross-Origin-Opener-Policy header has been ignored/;

/** All tests share one browser and one shop cluster, which are started on first use. */
let browser, shopMachines, shop;

export async function stopAll() {
  await Promise.all([browser?.then((started) => started.close()), shopMachines?.stop()]);
}

/**
 * Calls `story` with a new page. Fails if the page logs an error, violates its Content Security Policy, or sends a
 * request to an origin other than `origin`.
 */
export async function withBrowser({ origin, token = "", width = 1_440, height = 900, theme = "light" }, story) {
  // Chromium contacts its vendor's hosts in the background. These rules restrict it to the test's agents.
  const rules = [`MAP ${SHOP_HOST} ${Machines.address(1)}`, "MAP * ~NOTFOUND", `EXCLUDE ${Machines.address("*")}`];
  const args = ["--no-sandbox", "--no-proxy-server", `--host-resolver-rules=${rules.join(",")}`];
  browser ??= chromium.launch({ executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium", args });
  const context = await (await browser).newContext({ viewport: { width, height }, colorScheme: theme });
  const faults = new Set();
  try {
    await context.addInitScript(
      (secret) => secret && location.protocol === "http:" && sessionStorage.setItem("weft-token", secret),
      token,
    );
    const page = await context.newPage();
    // The timeout is long enough that only a hung page exceeds it, even on a busy machine.
    page.setDefaultTimeout(30_000);
    page.on("pageerror", (error) => faults.add(error.stack));
    page.on(
      "console",
      (message) => message.type() === "error" && !EXPECTED.test(message.text()) && faults.add(message.text()),
    );
    page.on(
      "request",
      (request) =>
        request.url().startsWith("http") &&
        new URL(request.url()).origin !== origin &&
        faults.add(`foreign request: ${request.url()}`),
    );
    await story(page).catch(async (error) => {
      const text = await page
        .locator("body")
        .innerText({ timeout: 2_000 })
        .catch(() => "");
      throw new Error(`${error.message}\n${page.url()} shows:\n${text.replace(/\s+/g, " ").slice(0, 2_000)}`, {
        cause: error,
      });
    });
  } finally {
    await context.close();
  }
  if (faults.size > 0) throw new Error([...faults].join("\n"));
}

/**
 * Calls `story` with a page, the UI's base URL (such as `http://127.0.53.1:8500/ui/dc1/`), and the shop cluster.
 * `user` is `admin`, `reader` or `anonymous`.
 */
export async function withPage({ user = "admin", host, ...options }, story) {
  shop ??= startShop((shopMachines = new Machines()));
  const started = await shop;
  const ui = host ? started.ui.replace(started.api.address, host) : started.ui;
  const token = { admin: started.token, reader: started.readerToken, anonymous: "" }[user];
  try {
    await withBrowser({ ...options, token, origin: new URL(ui).origin }, (page) => story(page, ui, started));
  } finally {
    await started.reset();
  }
}

/**
 * Runs a test on a dedicated cluster, for tests that need a different setup or break the cluster. `start` returns
 * the cluster, with the UI's base URL in `ui`.
 */
export async function withCluster(start, options, story) {
  const machines = new Machines();
  try {
    const cluster = await start(machines);
    await withBrowser({ ...options, origin: new URL(cluster.ui).origin }, (page) => story(page, cluster.ui, cluster));
  } finally {
    await machines.stop();
  }
}
