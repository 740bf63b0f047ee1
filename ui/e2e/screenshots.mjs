// Generates the screenshots for the README and the guide in docs/src/images/:
//   npm run build && WEFT=../target/debug/weft npm run screenshots -- 10
// The screenshots show the shop cluster of the browser tests after the given number of minutes of traffic.
// Requires the Debian packages webp and fonts-noto-core. The fonts make text look as it does on most desktops.
import { execFileSync } from "node:child_process";
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";

import { stopAll, withPage } from "./browser.mjs";

const IMAGES = join(import.meta.dirname, "../../docs/src/images");
const BYTES_MAX = 150_000;
const minutes = Number(process.argv[2] ?? 10);

/**
 * Screenshots by file name. They are compressed at the end, because compression blocks the shop's applications,
 * which run in this process.
 */
const pictures = new Map();

function save(png, name) {
  const file = execFileSync("cwebp", ["-quiet", "-lossless", "-z", "9", "-o", "-", "--", "-"], { input: png });
  if (file.length > BYTES_MAX) throw new Error(`${name} has ${file.length} bytes, more than ${BYTES_MAX}`);
  mkdirSync(IMAGES, { recursive: true });
  writeFileSync(join(IMAGES, name), file);
  console.log(`docs/src/images/${name}: ${file.length.toLocaleString("en")} bytes`);
}

try {
  await withPage({ width: 1_280, height: 1_000 }, async (page, ui) => {
    await page.waitForTimeout(minutes * 60_000);
    await page.goto(`${ui}overview`);
    // Wait for data to arrive, because agents report only while the UI is open.
    await page.waitForTimeout(20_000);
    const refused = page.getByRole("listitem").filter({ has: page.getByRole("link", { name: "web → stock" }) });
    await refused.waitFor();
    pictures.set("web-ui-overview.webp", await page.screenshot());
    await refused.getByRole("button", { name: "Why?" }).click();
    await page.getByRole("dialog").getByText("Fails.").waitFor();
    pictures.set("web-ui-why.webp", await page.screenshot());
    await page.goto(`${ui}services/payments`);
    await page.getByRole("slider", { name: "Latency over time" }).waitFor();
    await page.locator("[data-box=payments]").waitFor();
    await page.mouse.move(0, 0);
    pictures.set("web-ui-service.webp", await page.screenshot());
  });
} finally {
  await stopAll();
}
pictures.forEach(save);
