import type { ComponentChildren } from "preact";
import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";

import { allowCall } from "../../components/allow-dialog";
import { StatusCodes } from "../../components/call-columns";
import { ValueList } from "../../components/code";
import { Dialog } from "../../components/dialog";
import { LoadedData } from "../../components/loaded-data";
import { explainCall } from "../../components/why-panel";
import { bytes, clock, count, duration, latency, names, percent, rate, short } from "../../core/format";
import { url } from "../../core/paths";
import { useResource } from "../../core/resource";
import { link, navigate, useParameter } from "../../core/router";
import { callTitle, CLIENTS, HIDDEN, isService, NOT_FORWARDED } from "../../data/call-names";
import { allCalls, isDenied, isFailing, isMostly4xx, totalRow, type CallRow } from "../../data/calls";
import { concernsCall, type GroupedFinding } from "../../data/findings";
import type { ConnectionSignals, TrafficCall } from "../../data/observations";
import { inRange } from "../../data/use-time-range";
import { noCallsText, type ObservedTraffic } from "../../data/use-traffic";
import { PastFindings } from "../diagnostics/past-findings";
import { RelatedFindings } from "../diagnostics/related-findings";
import { TrafficCharts } from "../service/service-charts";
import { callHref } from "./call-address";
import { CallInstances } from "./call-instances";
import { LiveRequests } from "./live-requests";

interface CallPanelProps {
  traffic: ObservedTraffic;
  source: string;
  destination: string;
  /** Metrics for the selected period, or `undefined` if there was no traffic. */
  call: TrafficCall | undefined;
  /** One row for each version. */
  rows: readonly CallRow[];
}

/** Media query for windows in which the panel is beside the graph. In narrower windows it covers the page. */
const BESIDE = "(min-width: 1360px)";

const close = () => void navigate(callHref(), { keepsFocus: true });

function closeByEscape(event: KeyboardEvent): void {
  // If a dialog is open above the panel, Escape closes only the dialog.
  if (event.key === "Escape" && !(event.target as Element).closest("dialog")) close();
}

/** Shows the details of a call between two services. */
export function CallPanel(props: CallPanelProps) {
  const { source, destination } = props;
  const isBeside = useMediaQuery(BESIDE);
  const title = callTitle(source, destination);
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
    // Move the focus only if a link on this page opened the panel, not on page load.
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

function CallDetails({ traffic, source, destination, call, rows }: CallPanelProps) {
  const isNamed = isService(source) && isService(destination);
  const [row] = rows;
  // Findings about requests that a gateway did not forward have the gateway as their subject.
  const subject = destination === NOT_FORWARDED ? source : destination;
  const matches = (finding: GroupedFinding) => concernsCall(finding, source, subject);
  const { pastMillis } = traffic;
  const history = traffic.history.data;
  const ownHistory = useMemo(
    () => history && { ...history, Clients: [], Calls: allCalls(history).filter(({ Source }) => Source === source) },
    [history, source],
  );
  return (
    <div class="call-details">
      {[source, destination].includes(HIDDEN) ? (
        <p class="soft">These are all calls with services that your token may not read.</p>
      ) : pastMillis === undefined ? (
        <RelatedFindings matches={matches} />
      ) : (
        <PastFindings at={pastMillis} matches={matches} />
      )}
      {source === CLIENTS && <p class="soft none">All requests and connections that this gateway receives.</p>}
      {destination === NOT_FORWARDED && (
        <p class="soft none">
          Requests that the proxy sent to no service, such as redirects and requests that match no route.
        </p>
      )}
      {row && isDenied(row) && (
        <p class="none">
          Denied by an intention, as configured.{" "}
          {isService(destination) && <a href={link`services/${destination}/intentions`}>Show the intentions</a>}
        </p>
      )}
      <p class="buttons">
        {isNamed && pastMillis === undefined && (
          <button type="button" class="button" onClick={() => explainCall({ source, destination })}>
            Why?
          </button>
        )}
        {isNamed && row?.isAllowable && (
          <button type="button" class="button" onClick={() => allowCall({ source, destination })}>
            Allow…
          </button>
        )}
        {[source, destination].filter(isService).map((name, index) => (
          <a key={index} href={inRange(link`services/${name}`)}>
            {name}
          </a>
        ))}
      </p>
      <h3>The {traffic.period}</h3>
      {call ? (
        <CallFigures call={call} rows={rows} />
      ) : (
        <p class="soft none">
          {row?.stopped
            ? `No ${row.isTcp ? "new connections" : "requests"} since ${clock(row.stopped.atMillis)}.`
            : noCallsText(traffic)}
        </p>
      )}
      {call && isService(destination) && source !== CLIENTS && (
        <CallInstances key={`${source} ${destination}`} source={source} destination={destination} span={traffic.span} />
      )}
      <TrafficCharts name={destination} report={ownHistory} window={traffic.window} />
      {isService(destination) && source !== CLIENTS && <CalledRoute service={destination} />}
      {isNamed && (
        <>
          <h3>Requests</h3>
          <LiveRequests key={`${source} ${destination}`} source={source} destination={destination} />
        </>
      )}
    </div>
  );
}

function CallFigures({ call, rows }: { call: TrafficCall; rows: readonly CallRow[] }) {
  const [by] = useParameter("by");
  const total = totalRow(call);
  const share = (part: number, colour: string) => (part > 0 ? <b class={colour}>{percent(part)}</b> : undefined);
  const hasLatency = total.p95 > 0 && call.Refusals < call.Requests;
  const grpcCodes = Object.entries(call.GRPCStatuses ?? {}).sort(([, a], [, b]) => b - a);
  const { RequestBytes = 0, ResponseBytes = 0 } = call;
  const reasons = Object.entries(call.Reasons).sort(([, a], [, b]) => b - a);
  return (
    <ValueList
      values={{
        [total.isTcp ? "TCP connections" : "Requests"]: `${rate(call.PerSecond)}/s`,
        Failed: share(total.failed, "bad") ?? "0",
        "Client errors (4xx)": share(total.clientErrors, isMostly4xx(total) ? "odd" : ""),
        ...(isDenied(total) ? { Denied: share(total.refused, "") } : { Refused: share(total.refused, "bad") }),
        "Failed connections": call.FailedConnections ? `${call.FailedConnections}, before any request` : "",
        "Status codes": Object.keys(total.statuses).length > 0 ? <StatusCodes row={total} /> : "",
        "gRPC codes":
          grpcCodes.length > 0
            ? grpcCodes.map(([code, times]) => (
                <div key={code}>
                  {code}: {count(times, "response")}
                </div>
              ))
            : "",
        Timeouts: call.Timeouts ? <b class="bad">{short(call.Timeouts)}</b> : "",
        Latency: hasLatency
          ? `p50 ${latency(call.P50Millis)}, p95 ${latency(call.P95Millis)}, p99 ${latency(call.P99Millis)}`
          : "",
        Retries: call.Retries > 0 ? call.Retries : "",
        Data: call.BytesPerSecond > 0 ? `${bytes(call.BytesPerSecond)}/s` : "",
        Transferred:
          RequestBytes + ResponseBytes > 0 ? `${bytes(RequestBytes)} sent, ${bytes(ResponseBytes)} received` : "",
        ...(call.Connections && connectionValues(call.Connections)),
        // The table of instances has the same figures as a split by instance.
        Versions:
          rows.length > 1 && by !== "instance" ? rows.map((row) => <VersionFigures key={row.key} row={row} />) : "",
        Reasons:
          reasons.length > 0
            ? reasons.map(([reason, times]) => (
                <div key={reason}>
                  <a
                    href={link`refusals?service=${isService(call.Destination) ? call.Destination : call.Source}&reason=${reason}`}
                  >
                    {reason}
                  </a>{" "}
                  {times}
                </div>
              ))
            : "",
      }}
    />
  );
}

function connectionValues(signals: ConnectionSignals): Record<string, ComponentChildren> {
  const { Closed, ClosedBySource, ClosedByDestination, MeanLifetimeMillis: lifetime, Responses, Stalled } = signals;
  return {
    "Closed connections":
      Closed > 0
        ? `${short(Closed)}: ${short(ClosedBySource)} by the source, ${short(ClosedByDestination)} by the destination`
        : "",
    "Mean lifetime": Closed > 0 ? (lifetime < 1_000 ? latency : duration)(lifetime) : "",
    "Time to first byte":
      Responses > 0 ? `p50 ${latency(signals.FirstByteP50Millis)}, p95 ${latency(signals.FirstByteP95Millis)}` : "",
    "Stalled connections": Stalled > 0 ? `${rate(Stalled)} on average waited over 1 s for a response` : "",
  };
}

function VersionFigures({ row }: { row: CallRow }) {
  return (
    <div>
      {row.subset || "others"} {rate(row.perSecond)}/s
      {row.failed > 0 && <span class={isFailing(row) ? "bad" : ""}>, {percent(row.failed)} failed</span>}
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

/** Response of `GET /v1/internal/ui/chain/NAME`. */
interface ServiceChain {
  Routes: readonly { Matches: string; Shares: readonly RouteShare[] }[];
  Problems: readonly { Reason: string; Detail: string }[];
}

/** Shows the routes of the destination service. */
function CalledRoute({ service }: { service: string }) {
  const chain = useResource<ServiceChain>(url`/v1/internal/ui/chain/${service}`, ["config", "services", "checks"], {
    atMostEveryMillis: 5_000,
  });
  return (
    <>
      <h3>
        <a href={link`services/${service}/routing`}>Current route</a>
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
