import { signal } from "@preact/signals";
import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";

import { useWidth } from "../components/use-width";
import { rate } from "../core/format";
import { link, navigate } from "../core/router";
import { isService } from "../data/call-names";
import type { ServiceSummary } from "../data/catalog";
import type { CallRow } from "../data/calls";
import { inRange, useTimeRange } from "../data/use-time-range";
import { drawGraph, newMemory, type DrawnBox, type DrawnBundle, type GraphDrawing } from "./drawing";
import type { FoldOptions } from "./fold";
import { BoxContent, BundleThreads } from "./graph-parts";
import { placeLabels } from "./labels";
import { graphModel } from "./model";
import "./graph.css";

/** Key of the call that is hovered in the graph or in a table. The graph dims all other calls. */
export const pointedCall = signal<string | undefined>(undefined);

interface TrafficGraphProps {
  rows: readonly CallRow[];
  services: readonly ServiceSummary[];
  /** Options for collapsing services into groups. Passing a new object recomputes the layout. */
  fold?: FoldOptions;
  /** Returns the link target of a service's box. Defaults to the service's page. */
  boxHref?: (service: string) => string;
  /** Returns the link target of a call. Defaults to the traffic page with that call selected. */
  callHref?: (row: CallRow) => string;
  /** Source and destination of the selected call, such as `web api`. The call stays highlighted. */
  chosen?: string;
  /** Called when the user activates a group's box. */
  onOpenGroup?: (group: string) => void;
}

/**
 * Layout state of the last drawing. It is kept outside the component, so that returning to a screen shows the same
 * layout.
 */
let memory = newMemory();

const SCALE_MIN = 0.84;
const SCALE_MIN_BESIDE_PANEL = 0.66;
const LABEL_BASELINE = 12;

const serviceHref = (service: string) => inRange(link`services/${service}`);
const trafficHref = (row: CallRow) => inRange(link`traffic?source=${row.source}&destination=${row.destination}`);

/**
 * Graph of the calls between services. Each call is drawn as a bundle of lines, with more lines for higher rates. A
 * dashed red line shows failures, and a red bar shows refusals.
 *
 * Arrow keys move the focus along the calls, and Enter opens a service. For accessibility, render a call table with
 * the same data next to the graph.
 */
export function TrafficGraph({
  rows,
  services,
  fold,
  boxHref = serviceHref,
  callHref = trafficHref,
  chosen,
  onOpenGroup,
}: TrafficGraphProps) {
  const frame = useRef<HTMLDivElement>(null);
  const width = useWidth(frame);
  const [pointedBox, setPointedBox] = useState<string>();
  const { until, at } = useTimeRange();
  const isPast = (until ?? at) !== undefined;
  const drawing = useMemo(() => {
    if (width === 0) return undefined;
    // The catalog has only the current instances and their health, so a past graph omits them.
    const known = isPast ? services.map((service) => ({ ...service, InstanceCount: 0 })) : services;
    const model = graphModel(rows, known, fold);
    // Discard the previous layout if most boxes are new, for example on a different page.
    if (model.boxes.filter((box) => memory.centres.has(box.id)).length < model.boxes.length / 2) memory = newMemory();
    return drawGraph(model, width - 2, memory);
  }, [rows, services, fold, width, isPast]);

  // Memoize the contents, so that hovering re-renders only their wrapper elements.
  const content = useMemo(
    () =>
      drawing && {
        bundles: drawing.bundles.map((bundle) => <BundleThreads bundle={bundle} isDetailed={drawing.isDetailed} />),
        boxes: drawing.boxes.map((box) => <BoxContent box={box} isDetailed={drawing.isDetailed} />),
        labels: placeLabels(drawing),
      },
    [drawing],
  );
  const opened = useRef("");
  useLayoutEffect(() => {
    // The box of an expanded group disappears, so move the focus to the group's first service.
    if (opened.current !== "")
      frame.current?.querySelector<SVGElement>(`[data-box^=${CSS.escape(opened.current)}]`)?.focus();
    opened.current = "";
  }, [drawing]);

  const call = pointedCall.value;
  const isPointed = (bundle: DrawnBundle) =>
    bundle.rows.some((row) => row.key === call) || bundle.source === pointedBox || bundle.target === pointedBox;
  const lit = new Set(drawing?.bundles.filter(isPointed));
  const litBoxes = new Set([pointedBox, ...[...lit].flatMap((bundle) => [bundle.source, bundle.target])]);
  // Scale a slightly too wide graph down to avoid a scroll bar.
  const scale = drawing
    ? Math.max(chosen ? SCALE_MIN_BESIDE_PANEL : SCALE_MIN, Math.min(1, width / (drawing.width + 2)))
    : 1;
  const dims = lit.size > 0 || pointedBox !== undefined;

  const bundleClass = (bundle: DrawnBundle) => {
    const isChosen = bundle.rows.some((row) => `${row.source} ${row.destination}` === chosen);
    return `bundle ${bundle.state} ${lit.has(bundle) ? "lit" : ""} ${isChosen ? "chosen" : ""}`;
  };
  const boxOf = (box: DrawnBox, index: number) => {
    const isGroup = box.services > 1;
    const open = isGroup && onOpenGroup ? () => onOpenGroup(box.title) : undefined;
    return (
      <a
        key={box.id}
        class={`box ${litBoxes.has(box.id) ? "lit" : ""} ${box.hasTrouble && !drawing?.isDetailed ? "bad" : ""}`}
        {...(isGroup ? { role: "button" } : isService(box.id) ? { href: boxHref(box.id) } : { role: "group" })}
        data-box={box.id}
        // Only the first box is a tab stop. The other boxes are reached with the arrow keys.
        tabIndex={index === 0 ? 0 : -1}
        // A detailed box needs no label, because its text content is its accessible name.
        aria-label={drawing?.isDetailed ? undefined : boxLabel(box)}
        onClick={open}
        onKeyDown={(event) => {
          if (!open || (event.key !== "Enter" && event.key !== " ")) return;
          event.preventDefault();
          opened.current = box.title;
          open();
        }}
        onPointerEnter={() => setPointedBox(box.id)}
        onPointerLeave={() => setPointedBox(undefined)}
        onFocusIn={() => setPointedBox(box.id)}
        onFocusOut={() => setPointedBox(undefined)}
      >
        {content?.boxes[index]}
      </a>
    );
  };
  return (
    <div ref={frame} class="graph-frame">
      {drawing && (
        <svg
          class={`graph ${dims ? "dims" : ""} ${drawing.isDetailed ? "" : "dense"}`}
          width={(drawing.width + 2) * scale}
          height={(drawing.height + 2) * scale}
          viewBox={`-1 -1 ${drawing.width + 2} ${drawing.height + 2}`}
          role="group"
          aria-label="Traffic graph. The table of calls has the same data."
          onKeyDown={(event) => moveFocus(event, drawing)}
        >
          {drawing.bundles.map((bundle, index) =>
            bundle.isMinor && !lit.has(bundle) ? null : (
              <g
                key={bundle.key}
                class={bundleClass(bundle)}
                aria-hidden="true"
                onClick={() => bundle.rows[0] && void navigate(callHref(bundle.rows[0]))}
                onPointerEnter={() => (pointedCall.value = bundle.rows[0]?.key)}
                onPointerLeave={() => (pointedCall.value = undefined)}
              >
                {content?.bundles[index]}
              </g>
            ),
          )}
          {drawing.boxes.map(boxOf)}
          <g class="labels" aria-hidden="true">
            {(dims ? placeLabels(drawing, [...lit]) : content?.labels)?.map(({ key, text, x, y, state }) => (
              <text key={key} class={state === "bad" ? "alert" : state} x={x} y={y + LABEL_BASELINE}>
                {text}
              </text>
            ))}
          </g>
        </svg>
      )}
    </div>
  );
}

function boxLabel(box: DrawnBox): string {
  const parts = [box.services > 1 ? `${box.title} ${box.services} services` : box.title];
  if (box.gateway) parts.push(box.gateway);
  if (box.received > 0) parts.push(`receives ${rate(box.received)} requests a second`);
  if (box.sent > 0) parts.push(`sends ${rate(box.sent)}`);
  if (box.hasTrouble) parts.push("some fail or are refused");
  if (box.critical > 0) parts.push(`${box.critical} of ${box.instances} instances critical`);
  return parts.join(", ");
}

/**
 * Handles the arrow keys. Right moves to the service's busiest callee, left to its busiest caller, and up and down
 * move within the layer.
 */
function moveFocus(event: KeyboardEvent, drawing: GraphDrawing): void {
  const svg = event.currentTarget as SVGElement;
  const id = document.activeElement?.getAttribute("data-box");
  const box = drawing.boxes.find((other) => other.id === id);
  if (!box) return;
  if (event.key === "Escape") (document.activeElement as SVGElement).blur();
  const next = neighbour(event.key, box, drawing);
  if (!next) return;
  event.preventDefault();
  svg.querySelector<SVGElement>(`[data-box=${CSS.escape(next)}]`)?.focus();
}

function neighbour(key: string, box: DrawnBox, drawing: GraphDrawing): string | undefined {
  const busiest = (bundles: readonly DrawnBundle[]) => [...bundles].sort((a, b) => b.perSecond - a.perSecond)[0];
  if (key === "ArrowRight") return busiest(drawing.bundles.filter((bundle) => bundle.source === box.id))?.target;
  if (key === "ArrowLeft") return busiest(drawing.bundles.filter((bundle) => bundle.target === box.id))?.source;
  if (key !== "ArrowUp" && key !== "ArrowDown") return undefined;
  const column = drawing.boxes.filter((other) => other.layer === box.layer).sort((a, b) => a.y - b.y);
  return column[column.indexOf(box) + (key === "ArrowDown" ? 1 : -1)]?.id;
}
