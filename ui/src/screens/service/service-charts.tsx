import { useMemo, useState } from "preact/hooks";

import { Section } from "../../components/page";
import { TimeChart } from "../../components/time-chart";
import { clock, latency, percent, rate } from "../../core/format";
import { link } from "../../core/router";
import type { ObservedTraffic } from "../../data/use-traffic";
import { serviceLines } from "./chart-lines";

/** Number of recent changes listed below the charts. */
const CHANGES_MAX = 3;

/** Shows charts of the traffic that a service or gateway received in the last 15 minutes. */
export function ServiceCharts({
  name,
  traffic: { history, window, stepMillis },
}: {
  name: string;
  traffic: ObservedTraffic;
}) {
  const [pointed, onPoint] = useState<number>();
  const lines = useMemo(() => history && serviceLines(history, name), [history, name]);
  if (!lines) return null;
  const chosen = window.at && Math.round((window.at - window.fromMillis) / stepMillis) - 1;
  const shared = { window, stepMillis, pointed: pointed ?? chosen, onPoint };
  return (
    <Section title="Incoming traffic, last 15 minutes">
      <div class="charts">
        <TimeChart
          {...shared}
          title={lines.isTcp ? "Connection rate" : "Request rate"}
          lines={lines.rate}
          unit="/s"
          format={(value) => `${rate(value)}/s`}
        />
        <TimeChart
          {...shared}
          title="Errors"
          lines={lines.errors}
          unit=" %"
          axisMin={10}
          format={(value) => percent(value / 100)}
        />
        {lines.latency.length > 0 && (
          <TimeChart {...shared} title="Latency" lines={lines.latency} unit=" ms" format={latency} />
        )}
      </div>
      <ul class="chart-changes" aria-label="Latest changes">
        {window.marks
          .slice(0, CHANGES_MAX)
          .reverse()
          .map((mark, index) => (
            <li key={index}>
              <a href={link`changes?index=${mark.index}`}>
                <span aria-hidden="true">▼</span> {clock(mark.atMillis, true)} {mark.text}
              </a>
            </li>
          ))}
      </ul>
    </Section>
  );
}
