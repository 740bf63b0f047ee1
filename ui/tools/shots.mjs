// Takes screenshots in both themes, and reports clipped or overlapping text, axe violations and console errors:
//   npm run build && npm run shots -- overview services/payments --widths=360,1440
// Screenshots are written to ui/shots/. The script uses the agent at WEFT_HTTP_ADDR with WEFT_HTTP_TOKEN. If no
// address is set, it starts a shop cluster, which requires WEFT.
import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { parseArgs } from "node:util";

import { stopAll, withBrowser, withPage } from "../e2e/browser.mjs";
import { accessibilityProblems, coveredLabels, cutOffParts, loaded } from "../e2e/inspect.mjs";

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: {
    widths: { type: "string", default: "360,900,1440" },
    themes: { type: "string", default: "light,dark" },
    wait: { type: "string", default: "600" },
  },
});
const paths = positionals.length > 0 ? positionals : ["overview", "services", "nodes"];
const folder = join(import.meta.dirname, "../shots");
mkdirSync(folder, { recursive: true });
/** Maximum screenshot height in pixels. Longer pages only add more list rows. */
const HEIGHT_MAX = 2_400;

function withScreens(options, story) {
  const { WEFT_HTTP_ADDR: address, WEFT_HTTP_TOKEN: token } = process.env;
  if (!address) return withPage(options, story);
  const { origin } = new URL(address.includes("://") ? address : `http://${address}`);
  return withBrowser({ ...options, origin, token }, (page) => story(page, `${origin}/ui/`));
}

let faults = 0;
try {
  for (const theme of values.themes.split(",")) {
    for (const width of values.widths.split(",").map(Number)) {
      await withScreens({ theme, width }, async (page, ui) => {
        for (const path of paths) {
          await page.goto(ui + path);
          await loaded(page);
          await page.waitForTimeout(Number(values.wait));
          const height = Math.min(HEIGHT_MAX, await page.evaluate(() => document.documentElement.scrollHeight));
          await page.screenshot({
            path: join(folder, `${path.replace(/\W+/g, "-")}-${theme}-${width}.png`),
            clip: { x: 0, y: 0, width, height },
            fullPage: true,
          });
          const problems = [
            ...(await cutOffParts(page)),
            ...(await coveredLabels(page)),
            ...(await accessibilityProblems(page, ["minor", "moderate", "serious", "critical"])),
          ];
          for (const problem of problems) console.log(`${path} ${theme} ${width}: ${problem}`);
          faults += problems.length;
        }
      });
    }
  }
} finally {
  await stopAll();
}
console.log(`${paths.length} screens, ${faults} faults. Pictures: ui/shots/`);
process.exitCode = faults > 0 ? 1 : 0;
