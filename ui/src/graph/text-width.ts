/** Widths of texts in the graph, which SVG neither wraps nor cuts. */

export interface GraphFont {
  size: number;
  isBold: boolean;
}

export const FIGURE_FONT: GraphFont = { size: 12, isBold: false };
export const BOLD_FONT: GraphFont = { size: 12, isBold: true };
export const NAME_FONT: GraphFont = { size: 13, isBold: true };

const canvas = typeof OffscreenCanvas === "undefined" ? null : new OffscreenCanvas(1, 1).getContext("2d");
let family: string | undefined;
/** Width of a character in font sizes, where there is no browser to measure it. */
const CHARACTER_WIDTH = 0.62;

export function textWidth(text: string, { size, isBold }: GraphFont): number {
  if (!canvas) return text.length * size * CHARACTER_WIDTH;
  family ??= getComputedStyle(document.body).fontFamily;
  canvas.font = `${isBold ? 620 : 400} ${size}px ${family}`;
  // All digits of the page have the width of the zero.
  return Math.ceil(canvas.measureText(text.replace(/\d/g, "0")).width);
}

/** The text, or its beginning with an ellipsis. */
export function fittedText(text: string, font: GraphFont, width: number): string {
  let shown = text;
  for (let length = text.length - 1; length > 0 && textWidth(shown, font) > width; length--)
    shown = `${text.slice(0, length)}…`;
  return shown;
}
