import type { ComponentChildren } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";

import { allowCall } from "../../components/allow-dialog";
import { BlindSpots } from "../../components/blind-spots";
import { ValueList } from "../../components/code";
import { Dialog } from "../../components/dialog";
import { Icon } from "../../components/icon";
import { LoadedData } from "../../components/loaded-data";
import { explainCall } from "../../components/why-panel";
import { bytes, count, latency, names, percent, rate, sentence } from "../../core/format";
import { url } from "../../core/paths";
import { useResource } from "../../core/resource";
import { link, navigate } from "../../core/router";
import { isAllowable, isFailing, type CallRow } from "../../data/calls";
import { concernsCall } from "../../data/findings";
import type { TrafficCall } from "../../data/observations";
import { useFindings } from "../../data/use-findings";
import { RemedyText } from "../diagnostics/remedy";
import { callHref } from "./call-address";
import { LiveRequests } from "./live-requests";

interface CallPanelProps {
  source: string;
  destination: string;
  /** Figures of the shown minute; `undefined`: there were no calls. */
  call: TrafficCall | undefined;
  /** One row for each version. */
  rows: readonly CallRow[];
}

/** From this width of the window, the panel stands beside the graph; below, it covers the page. */
const BESIDE = "(min-width: 1360px)";

const close = () => void navigate(callHref(), { keepsFocus: true });

function closeByEscape(event: KeyboardEvent): void {
  // In a dialog above the panel, Escape closes the dialog.
  if (event.key === "Escape" && !(event.target as Element).closest("dialog")) close();
}

/** All about one call between two services. */
export function CallPanel(props: CallPanelProps) {
  const { source, destination } = props;
  const isBeside = useMediaQuery(BESIDE);
  const title = `${source} → ${destination}`;
  if (!isBeside) {
    return (
      <Dialog title={title} isPanel onClose={close}>
        <CallDetails {...props} />
      </Dialog>
    );
  }
  return (
    <CallAside key={title} title={title}>
      <CallDetails {...props} />
    </CallAside>
  );
}

function CallAside({ title, children }: { title: string; children: ComponentChildren }) {
  const heading = useRef<HTMLHeadingElement>(null);
  useLayoutEffect(() => {
    const opener = document.activeElement;
    // Opened by a link on this page, and not together with it.
    if (!(opener instanceof HTMLElement || opener instanceof SVGElement) || !opener.closest("main a")) return;
    heading.current?.focus({ preventScroll: true });
    return () => opener.focus({ preventScroll: true });
  }, []);
  return (
    <aside class="call-panel" aria-label={title} onKeyDown={closeByEscape}>
      <h2 ref={heading} tabIndex={-1}>
        {title}
      </h2>
      <button type="button" class="plain close" onClick={close} aria-label="Close">
        ✕
      </button>
      {children}
    </aside>
  );
}

function useMediaQuery(query: string): boolean {
  const [matches, setMatches] = useState(() => window.matchMedia(query).matches);
  useLayoutEffect(() => {
    const list = window.matchMedia(query);
    const update = () => setMatches(list.matches);
    list.addEventListener("change", update);
    return () => list.removeEventListener("change", update);
  }, [query]);
  return matches;
}

function CallDetails({ source, destination, call, rows }: CallPanelProps) {
  const isNamed = source !== "hidden" && destination !== "hidden";
  return (
    <div class="call-details">
      {isNamed ? <CallFindings source={source} destination={destination} /> : <p class="soft">These are all calls with services that your token may not read.</p>}
      {isNamed && (
        <p class="buttons">
          <button type="button" class="button" onClick={() => explainCall({ source, destination })}>
            Why?
          </button>
          {call && isAllowable(call.Reasons) && (
            <button type="button" class="button" onClick={() => allowCall({ source, destination })}>
              Allow…
            </button>
          )}
          <a href={link`services/${source}`}>{source}</a>
          <a href={link`services/${destination}`}>{destination}</a>
        </p>
      )}
      {call ? <CallFigures call={call} rows={rows} /> : <p class="soft none">No calls in this minute.</p>}
      {destination !== "hidden" && <CalledRoute service={destination} />}
      {isNamed && (
        <>
          <h3>Requests</h3>
          <LiveRequests key={`${source} ${destination}`} source={source} destination={destination} />
        </>
      )}
    </div>
  );
}

/** What the agents find about the call and the called service now. */
function CallFindings({ source, destination }: Pick<CallPanelProps, "source" | "destination">) {
  const { report, findings } = useFindings();
  const own = findings.filter((finding) => concernsCall(finding, source, destination));
  if (own.length === 0) return <BlindSpots of={report} />;
  return (
    <>
      {own.map(({ key, Status, Detail, Hint }) => (
        <div key={key} class="trouble">
          <Icon kind={Status === "critical" ? "fails" : "warning"} />
          <div>
            <p>
              <b>{sentence(Detail)}</b>
            </p>
            {Hint && <RemedyText text={Hint} />}
          </div>
        </div>
      ))}
    </>
  );
}

function CallFigures({ call, rows }: { call: TrafficCall; rows: readonly CallRow[] }) {
  const share = (part: number) => (part > 0 ? <b class="bad">{percent(part / Math.max(1, call.Requests))}</b> : undefined);
  const hasLatency = call.P95Millis > 0 && call.Refusals < call.Requests;
  const reasons = Object.entries(call.Reasons).sort(([, a], [, b]) => b - a);
  return (
    <ValueList
      values={{
        Requests: `${rate(call.PerSecond)}/s`,
        Failed: share(call.Failures) ?? "0",
        Refused: share(call.Refusals),
        Latency: hasLatency ? `p50 ${latency(call.P50Millis)}, p95 ${latency(call.P95Millis)}, p99 ${latency(call.P99Millis)}` : "",
        Repeated: call.Retries > 0 ? `${count(call.Retries, "request")} that failed at first` : "",
        Data: call.BytesPerSecond > 0 ? `${bytes(call.BytesPerSecond)}/s` : "",
        Versions: rows.length > 1 ? rows.map((row) => <VersionFigures key={row.key} row={row} />) : "",
        Reasons:
          reasons.length > 0
            ? reasons.map(([reason, times]) => (
                <div key={reason}>
                  <a href={link`refusals?service=${call.Destination}&reason=${reason}`}>{reason}</a> {times}
                </div>
              ))
            : "",
      }}
    />
  );
}

function VersionFigures({ row }: { row: CallRow }) {
  return (
    <div>
      {row.subset || "others"} {rate(row.perSecond)}/s{row.failed > 0 && <span class={isFailing(row) ? "bad" : ""}>, {percent(row.failed)} failed</span>}
    </div>
  );
}

interface RouteShare {
  Percent: number;
  Service: string;
  Subset: string;
  Instances: readonly string[];
  Failover: readonly string[];
}

/** `GET /v1/internal/ui/chain/NAME` */
interface ServiceChain {
  Routes: readonly { Matches: string; Shares: readonly RouteShare[] }[];
  Problems: readonly { Reason: string; Detail: string }[];
}

/** Where requests for the service go. */
function CalledRoute({ service }: { service: string }) {
  const chain = useResource<ServiceChain>(url`/v1/internal/ui/chain/${service}`, ["config", "services", "checks"], { atMostEveryMillis: 5_000 });
  return (
    <>
      <h3>
        <a href={link`services/${service}/routing`}>Route</a>
      </h3>
      <LoadedData of={chain}>
        {({ Routes, Problems }) => (
          <>
            {Problems.map((problem) => (
              <p key={problem.Detail} class="odd">
                {problem.Detail}
              </p>
            ))}
            <dl class="route">
              {Routes.map((route) => (
                <div key={route.Matches}>
                  <dt>{route.Matches}</dt>
                  {route.Shares.map((share) => (
                    <dd key={`${share.Service} ${share.Subset}`}>
                      {`${percent(share.Percent / 100)} ${share.Subset || share.Service}`}
                      <ShareInstances share={share} />
                    </dd>
                  ))}
                </div>
              ))}
            </dl>
          </>
        )}
      </LoadedData>
    </>
  );
}

function ShareInstances({ share: { Instances, Failover } }: { share: RouteShare }) {
  const failover = Failover.length > 0 ? `, else ${names(Failover)}` : "";
  if (Instances.length === 0) return <b class="bad">, no healthy instance{failover}</b>;
  return (
    <span class="soft">
      , {count(Instances.length, "instance")}
      {failover}
    </span>
  );
}
