import assert from "node:assert/strict";

import { accessibilityProblems, cutOffParts } from "./inspect.mjs";

/** Checks the open dialog as `pages.test.mjs` checks screens: it is accessible, and nothing is cut off at 360 pixels. */
export async function checkDialog(page) {
  const size = page.viewportSize();
  await page.setViewportSize({ width: 360, height: size.height });
  // The page receives the resize event with its next frame.
  await page.evaluate(() => new Promise((resolve) => requestAnimationFrame(resolve)));
  assert.deepEqual([...(await cutOffParts(page)), ...(await accessibilityProblems(page))], []);
  await page.setViewportSize(size);
}
