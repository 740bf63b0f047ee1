/**
 * Renders the boxes and bundles of the traffic graph. These components do not depend on hover state, so moving the
 * pointer does not re-render them.
 */
import { isService } from "../data/call-names";
import { BAR_STEP, BARS_MAX, boxTexts, HEAD_HEIGHT, VERSION_HEIGHT } from "./box-texts";
import { threadsPath } from "./bundle-path";
import { drawnEnds, type DrawnBox, type DrawnBundle } from "./drawing";

export function BundleThreads({ bundle, isDetailed }: { bundle: DrawnBundle; isDetailed: boolean }) {
  const { waypoints, threads, isRefused, isFailing, isBackward } = bundle;
  const ends = drawnEnds(bundle, isDetailed);
  const healthy = isRefused
    ? 0
    : isFailing
      ? Math.min(threads - 1, Math.round(threads * (1 - bundle.failed)))
      : threads;
  const [tip, side] = isBackward ? [bundle.ends.fromX + 2, 7] : [bundle.ends.toX - 2, -7];
  const tipY = isBackward ? ends.fromY : ends.toY;
  return (
    <>
      <path class="target" d={threadsPath(ends, waypoints, 1)} />
      {healthy > 0 && <path class="thread" d={threadsPath(ends, waypoints, threads, 0, healthy)} />}
      {isFailing && !isRefused && <path class="thread broken" d={threadsPath(ends, waypoints, threads, healthy)} />}
      {isRefused ? (
        <>
          <path class="thread cut" d={threadsPath(ends, waypoints, 2)} />
          <path class="bar" d={`M${ends.toX + 1} ${ends.toY - 11}v22`} />
          <path class="rest" d={`M${ends.toX + 10} ${ends.toY}H${bundle.ends.toX - 5}`} />
        </>
      ) : (
        (isDetailed || isBackward) && (
          <path class="head" d={`M${tip + side} ${tipY - 4.5}L${tip} ${tipY}L${tip + side} ${tipY + 4.5}Z`} />
        )
      )}
    </>
  );
}

export function BoxContent({ box, isDetailed }: { box: DrawnBox; isDetailed: boolean }) {
  const { x, y, width, height } = box;
  return (
    <g transform={`translate(${Math.round(x)} ${Math.round(y)})`}>
      {box.services > 1 && <rect class="frame" x={3} y={3} width={width} height={height} rx={3} />}
      <BoxFrame box={box} />
      {box.versions.map(({ name }, index) => (
        <path key={name} class="rule" d={`M1 ${HEAD_HEIGHT + VERSION_HEIGHT * index}H${width - 1}`} />
      ))}
      {boxTexts(box, isDetailed).map((text, index) => (
        <text key={index} class={text.kind} x={text.x} y={text.y}>
          {text.text}
        </text>
      ))}
      {isDetailed && box.instances <= BARS_MAX && <InstanceBars box={box} />}
    </g>
  );
}

/**
 * Draws a rectangle for a service, a hexagon for a gateway, and a rounded dashed frame for anything else, such as
 * outside clients.
 */
function BoxFrame({ box: { id, gateway, width, height } }: { box: DrawnBox }) {
  if (gateway)
    return (
      <path
        class="frame gateway"
        d={`M9 0H${width - 9}L${width + 1} ${height / 2}L${width - 9} ${height}H9L-1 ${height / 2}Z`}
      />
    );
  return (
    <rect class={isService(id) ? "frame" : "frame outside"} width={width} height={height} rx={isService(id) ? 3 : 14} />
  );
}

/** Draws one bar per instance. Critical instances are hollow. */
function InstanceBars({ box }: { box: DrawnBox }) {
  return (
    <>
      {Array.from({ length: box.instances }, (_, index) => (
        <rect
          key={index}
          class={index < box.critical ? "instance critical" : "instance"}
          x={box.width - 15 - index * BAR_STEP}
          y={12}
          width={3}
          height={11}
          rx={1}
        />
      ))}
    </>
  );
}
