// Accessibility and layout checks that apply to every page.
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";

const AXE = readFileSync(createRequire(import.meta.url).resolve("axe-core/axe.min.js"), "utf8");

/** Waits until the page shows its heading and has loaded its data. */
export async function loaded(page) {
  await page.getByRole("heading", { level: 1 }).waitFor();
  await page.waitForFunction(() => document.querySelector(".loading, [aria-busy=true]") === null);
}

/**
 * Returns the axe accessibility violations with the given impacts. axe is injected through the DevTools protocol,
 * because the page's Content Security Policy blocks other scripts.
 */
export async function accessibilityProblems(page, impacts = ["serious", "critical"]) {
  const session = await page.context().newCDPSession(page);
  const expression = `${(await page.evaluate(() => "axe" in window)) ? "" : AXE}; axe.run(document).then(({ violations }) => JSON.stringify(violations))`;
  const { result, exceptionDetails } = await session.send("Runtime.evaluate", {
    expression,
    awaitPromise: true,
    returnByValue: true,
  });
  await session.detach();
  if (exceptionDetails) throw new Error(exceptionDetails.exception?.description ?? exceptionDetails.text);
  const violations = JSON.parse(result.value).filter(({ impact }) => impacts.includes(impact));
  return violations.map(
    ({ id, nodes }) =>
      `${id}: ${nodes
        .slice(0, 3)
        .map((node) => node.target.join(" "))
        .join(", ")}`,
  );
}

/**
 * Returns the texts that are clipped horizontally by the window or by an element. Text that can be scrolled into
 * view is reported only if it marks the current page.
 */
export function cutOffParts(page) {
  return page.evaluate(() => {
    const { scrollWidth, clientWidth } = document.documentElement;
    const problems =
      scrollWidth > clientWidth ? [`the page is ${scrollWidth - clientWidth} pixels wider than the window`] : [];
    const isCut = (element, { left, right }) => {
      const mayScroll = !element.closest("[aria-current]");
      for (let frame = element; frame; frame = frame.parentElement) {
        const { overflowX } = getComputedStyle(frame);
        if (overflowX === "visible") continue;
        if (mayScroll && ["auto", "scroll"].includes(overflowX) && frame.tagName !== "DIALOG") return false;
        const edges = frame.getBoundingClientRect();
        if (left < edges.left - 1 || right > edges.right + 1) return true;
      }
      return left < -1 || right > clientWidth + 1;
    };
    const texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
    while (texts.nextNode()) {
      const { parentElement: element, data } = texts.currentNode;
      // Skip text that is only for screen readers, and the editor's highlighting layer, which scrolls with its
      // field.
      if (data.trim() === "" || !element.checkVisibility() || element.closest(".hidden, .skip, .editor-text")) continue;
      const range = document.createRange();
      range.selectNodeContents(texts.currentNode);
      const place = range.getBoundingClientRect();
      if (place.width > 0 && isCut(element, place)) problems.push(`cut off: ${data.trim().slice(0, 50)}`);
    }
    return [...new Set(problems)];
  });
}

/** Returns the labels of the rendered traffic graph that overlap another label or another service's box. */
export function coveredLabels(page) {
  return page.evaluate(() => {
    const covers = (a, b) =>
      Math.min(a.right, b.right) - Math.max(a.left, b.left) > 1 &&
      Math.min(a.bottom, b.bottom) - Math.max(a.top, b.top) > 1;
    const part = (element) => ({
      name: element.textContent || "a box",
      box: element.closest("[data-box]"),
      place: element.getBoundingClientRect(),
    });
    const [texts, frames] = [".graph text", ".graph .frame"].map((selector) =>
      [...document.querySelectorAll(selector)].map(part),
    );
    return texts.flatMap((text, index) =>
      [...texts.slice(index + 1), ...frames.filter(({ box }) => box !== text.box)]
        .filter(({ place }) => covers(text.place, place))
        .map(({ name }) => `${text.name} covers ${name}`),
    );
  });
}
