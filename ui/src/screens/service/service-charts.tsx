import { useMemo, useState } from "preact/hooks";

import { Section } from "../../components/page";
import { axisWords, type TimeWindow } from "../../components/charts/threads";
import { TimeChart } from "../../components/charts/time-chart";
import { latency, percent, rate } from "../../core/format";
import { link } from "../../core/router";
import { allCalls } from "../../data/calls";
import type { TrafficReport } from "../../data/observations";
import { exactTime } from "../../data/time-range";
import type { ObservedTraffic } from "../../data/use-traffic";
import { serviceLines } from "./chart-lines";

/** Number of recent changes listed below the charts. */
const CHANGES_MAX = 3;

/** Shows charts of the traffic that a service or gateway received in the selected time range. */
export function ServiceCharts({ name, traffic: { history, window } }: { name: string; traffic: ObservedTraffic }) {
  if (!allCalls(history.data).some(({ Destination }) => Destination === name)) return null;
  return (
    <Section title={`Incoming traffic, ${axisWords(window)}`}>
      <TrafficCharts name={name} report={history.data} window={window} />
    </Section>
  );
}

interface TrafficChartsProps {
  name: string;
  report: TrafficReport | undefined;
  window: TimeWindow;
}

/** Shows the rate, errors and latency of the calls in `report` whose destination is `name`, and the latest changes. */
export function TrafficCharts({ name, report, window }: TrafficChartsProps) {
  const [pointed, onPoint] = useState<number>();
  const lines = useMemo(() => report && serviceLines(report, name, window.isLive), [report, name, window.isLive]);
  if (!lines) return null;
  const chosen = window.at && Math.round((window.at - window.fromMillis) / window.stepMillis) - 1;
  const shared = { window, pointed: pointed ?? chosen, onPoint };
  return (
    <>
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
                <span aria-hidden="true">▼</span> {exactTime(mark.atMillis)} {mark.text}
              </a>
            </li>
          ))}
      </ul>
    </>
  );
}
