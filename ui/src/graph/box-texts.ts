/** Lays out the texts inside a graph box and computes the size of the box. */
import { latency, percent, rate } from "../core/format";
import type { GraphBox, GraphVersion } from "./model";
import { BOLD_FONT, FIGURE_FONT, fittedText, NAME_FONT, textWidth, type GraphFont } from "./text-width";

export const HEAD_HEIGHT = 34;
export const VERSION_HEIGHT = 27;
export const NAME_BOX = { height: 27, least: 84, width: 134, padding: 10 };
const CARD = { height: 54, least: 132, titleMax: 232, padding: 13 };
/** Maximum number of instances drawn as bars. Larger counts are shown as a number. */
export const BARS_MAX = 6;
export const BAR_STEP = 7;
/** Horizontal space between two texts on the same line. */
const GAP = 8;
const VERSION_NAME_MAX = 170;
/** Card widths are rounded up to this step, so that the layout does not shift whenever a metric changes. */
const WIDTH_STEP = 24;

/** A text positioned relative to its box. `y` is the baseline. */
export interface BoxText {
  text: string;
  x: number;
  y: number;
  width: number;
  kind: "name" | "version" | "figure" | "alert";
}

const FONTS: Record<BoxText["kind"], GraphFont> = {
  name: NAME_FONT,
  version: BOLD_FONT,
  figure: FIGURE_FONT,
  alert: BOLD_FONT,
};
const measured = (text: string, kind: BoxText["kind"], x: number, y: number): BoxText => ({
  text,
  kind,
  x,
  y,
  width: textWidth(text, FONTS[kind]),
});
const endingAt = (right: number, text: BoxText): BoxText => ({ ...text, x: right - text.width });

export function boxSize(box: GraphBox, isDetailed: boolean): { width: number; height: number } {
  const title = textWidth(box.title, NAME_FONT);
  if (!isDetailed)
    return {
      width: Math.max(NAME_BOX.least, Math.min(NAME_BOX.width, title + 2 * NAME_BOX.padding)),
      height: NAME_BOX.height,
    };
  const head = Math.min(CARD.titleMax, 2 * CARD.padding + title + GAP + cornerWidth(box, true));
  const lines =
    box.versions.length > 0 ? box.versions.map((version) => versionTexts(version, 0)) : [[summaryText(box)]];
  const needed = Math.max(head, ...lines.flat().map(({ x, width }) => x + width + CARD.padding));
  const width = CARD.least + Math.max(0, Math.ceil((needed - CARD.least) / WIDTH_STEP)) * WIDTH_STEP;
  return {
    width,
    height: box.versions.length > 0 ? HEAD_HEIGHT + VERSION_HEIGHT * box.versions.length + 1 : CARD.height,
  };
}

/**
 * Returns the positioned texts of a box, truncating long names. The box must be at least as wide as `boxSize`
 * requires.
 */
export function boxTexts(box: GraphBox & { width: number }, isDetailed: boolean): BoxText[] {
  const [padding, y] = isDetailed ? [CARD.padding, 22] : [NAME_BOX.padding, 18];
  const right = box.width - padding;
  const taken = cornerWidth(box, isDetailed);
  const corner = cornerText(box, isDetailed);
  const head = [
    measured(fittedText(box.title, NAME_FONT, right - padding - (taken > 0 ? taken + GAP : 0)), "name", padding, y),
    ...(corner ? [endingAt(right, { ...corner, y })] : []),
  ];
  if (!isDetailed) return head;
  if (box.versions.length === 0) return [...head, summaryText(box)];
  const rows = box.versions.flatMap((version, index) =>
    versionTexts(version, HEAD_HEIGHT + VERSION_HEIGHT * index + 18),
  );
  return [...head, ...rows.map((text) => (text.kind === "alert" ? endingAt(right, text) : text))];
}

/**
 * Returns the text in the top right corner: the number of services in a group, or the instance count if it exceeds
 * `BARS_MAX`.
 */
function cornerText({ services, instances, critical }: GraphBox, isDetailed: boolean): BoxText | undefined {
  if (services > 1) return measured(String(services), "figure", 0, 0);
  if (!isDetailed || instances <= BARS_MAX) return undefined;
  return critical > 0
    ? measured(`${instances - critical} of ${instances}`, "alert", 0, 0)
    : measured(`×${instances}`, "figure", 0, 0);
}

const cornerWidth = (box: GraphBox, isDetailed: boolean) =>
  cornerText(box, isDetailed)?.width ?? (isDetailed ? box.instances * BAR_STEP : 0);

function summaryText({ gateway, received, sent, p95, hasTcp }: GraphBox): BoxText {
  const text =
    received > 0
      ? p95 > 0
        ? `p95 ${latency(p95)}`
        : `${rate(received)}/s in`
      : sent > 0
        ? `${rate(sent)}/s out`
        : hasTcp
          ? "TCP"
          : "no requests";
  return measured(gateway || text, "figure", CARD.padding, 40);
}

function versionTexts({ name, share, p95, failed }: GraphVersion, y: number): BoxText[] {
  const title = measured(fittedText(name, BOLD_FONT, VERSION_NAME_MAX), "version", CARD.padding, y);
  const figures = measured(
    p95 > 0 ? `${percent(share)}, p95 ${latency(p95)}` : percent(share),
    "figure",
    title.x + title.width + GAP,
    y,
  );
  return failed >= 0.01
    ? [title, figures, measured(`${percent(failed)} fail`, "alert", figures.x + figures.width + GAP, y)]
    : [title, figures];
}
