// A browser, and the clusters that it shows. Needs `npm run build`, Debian's chromium (or CHROMIUM), and WEFT.
import { chromium } from "playwright-core";

import { Machines } from "./cluster/machines.mjs";
import { SHOP_HOST, startShop } from "./cluster/shop.mjs";

/** Messages of the browser about statuses that stories expect, and about pages without HTTPS. */
const EXPECTED = /the server responded with a status|Cross-Origin-Opener-Policy header has been ignored/;

/** All stories share one browser and one shop, which start when the first one needs them. */
let browser, shopMachines, shop;

export async function stopAll() {
  await Promise.all([browser?.then((started) => started.close()), shopMachines?.stop()]);
}

/** Calls `story` with a page. Fails if the page reports an error, breaks its security policy, or sends a request beyond `origin`. */
export async function withBrowser({ origin, token = "", width = 1_440, height = 900, theme = "light" }, story) {
  // Chromium calls its vendor's hosts by itself. With these rules it reaches only the test's agents.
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
    // Only a page that hangs takes this long, also on a busy machine.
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
 * Calls `story` with a page, the address of the shop's datacenter such as `http://127.0.53.1:8500/ui/dc1/`, and the shop.
 * `user`: `admin`, `reader` or `anonymous`.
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

/** For stories that need another cluster, or break one. `start` returns it with `ui`, the address of its datacenter. */
export async function withCluster(start, options, story) {
  const machines = new Machines();
  try {
    const cluster = await start(machines);
    await withBrowser({ ...options, origin: new URL(cluster.ui).origin }, (page) => story(page, cluster.ui, cluster));
  } finally {
    await machines.stop();
  }
}
