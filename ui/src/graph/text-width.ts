/** Measures and truncates texts in the graph, because SVG neither wraps nor truncates text. */

export interface GraphFont {
  size: number;
  isBold: boolean;
}

export const FIGURE_FONT: GraphFont = { size: 12, isBold: false };
export const BOLD_FONT: GraphFont = { size: 12, isBold: true };
export const NAME_FONT: GraphFont = { size: 13, isBold: true };

const canvas = typeof OffscreenCanvas === "undefined" ? null : new OffscreenCanvas(1, 1).getContext("2d");
let family: string | undefined;
/** Estimated character width as a fraction of the font size. Used when no canvas is available, as in unit tests. */
const CHARACTER_WIDTH = 0.62;

export function textWidth(text: string, { size, isBold }: GraphFont): number {
  if (!canvas) return text.length * size * CHARACTER_WIDTH;
  family ??= getComputedStyle(document.body).fontFamily;
  canvas.font = `${isBold ? 620 : 400} ${size}px ${family}`;
  // The page uses tabular numerals, so measure every digit as a zero.
  return Math.ceil(canvas.measureText(text.replace(/\d/g, "0")).width);
}

/** Truncates the text with an ellipsis if it is wider than `width`. */
export function fittedText(text: string, font: GraphFont, width: number): string {
  let shown = text;
  for (let length = text.length - 1; length > 0 && textWidth(shown, font) > width; length--)
    shown = `${text.slice(0, length)}…`;
  return shown;
}
