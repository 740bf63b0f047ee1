import { FilterBar, useFilter } from "../../components/field";
import { EmptyMessage } from "../../components/loaded-data";
import { StatusMark } from "../../components/status";
import { Time } from "../../components/time";
import { clock } from "../../core/format";
import type { HealthCheck } from "../../data/catalog";
import { createdAt, statusRuns, worstRuns, type CheckHistory, type StatusRun } from "./check-history";
import { byStatus, isMaintenance, statusCounts, type InstanceRow } from "./health";
import "./service.css";

const WINDOW_MILLIS = 900_000;

/** Draws the statuses of the last 15 minutes as a line: thin for passing, dashed for warning and thick for critical. */
export function CheckThread({ runs, now }: { runs: readonly StatusRun[]; now: number }) {
  const place = (millis: number) => Math.max(0, 100 + (100 * (millis - now)) / WINDOW_MILLIS);
  const shown = runs.filter((run) => run.untilMillis > now - WINDOW_MILLIS);
  return (
    <svg class="check-thread" height="20" role="img" aria-label={spokenRuns(shown)}>
      {shown.map((run) => (
        <line
          key={run.fromMillis}
          class={run.status}
          x1={`${place(run.fromMillis)}%`}
          x2={`${place(run.untilMillis)}%`}
          y1="10"
          y2="10"
        />
      ))}
    </svg>
  );
}

function spokenRuns(runs: readonly StatusRun[]): string {
  const [first, ...later] = runs;
  return `Last 15 minutes: ${[first?.status ?? "unknown", ...later.map((run) => `${run.status} since ${clock(run.fromMillis)}`)].join(", ")}`;
}

/** Draws the status line of an instance since its registration, using the worst check status at each time. */
export function InstanceThread({ row: { checks, service }, history }: { row: InstanceRow; history: CheckHistory }) {
  const all = checks.map((check) => statusRuns(check, history));
  return <CheckThread runs={worstRuns(all, createdAt(service.CreateIndex, history))} now={history.nowMillis} />;
}

/** The filter bar is shown when there are more checks than this. */
const UNFILTERED_MAX = 6;
const STATES_MAX = 6;

/**
 * Lists checks with their output and recent statuses. Failing checks come first, and node checks follow service
 * checks with the same status.
 */
export function CheckList({ checks, history }: { checks: readonly HealthCheck[]; history: CheckHistory }) {
  const rows = checks
    .map((check) => ({ check, status: check.Status }))
    .sort(
      (a, b) =>
        byStatus(a, b) ||
        Number(a.check.ServiceID === "") - Number(b.check.ServiceID === "") ||
        a.check.ServiceID.localeCompare(b.check.ServiceID),
    );
  const shown = useFilter(
    rows,
    ({ check }) => `${check.Name} ${check.CheckID} ${check.ServiceName} ${check.Type} ${check.Notes} ${check.Output}`,
    (row) => row.status,
  );
  if (rows.length === 0) return <EmptyMessage title="No checks" text="Without checks, it counts as healthy." />;
  return (
    <>
      {(rows.length > UNFILTERED_MAX || shown.length < rows.length) && (
        <FilterBar label="Filter by name or output" statuses={statusCounts(rows)} />
      )}
      <ul class="checks">
        {shown.map(({ check }) => (
          <CheckEntry key={`${check.ServiceID} ${check.CheckID}`} check={check} history={history} />
        ))}
      </ul>
      {shown.length === 0 && <p class="soft">No check matches the filter.</p>}
    </>
  );
}

function CheckEntry({ check, history }: { check: HealthCheck; history: CheckHistory }) {
  const runs = statusRuns(check, history);
  const since = runs.at(-1)?.fromMillis ?? 0;
  const earlier = runs.slice(-STATES_MAX, -1).reverse();
  const schedule = [
    check.Type,
    isSet(check.Interval) && `every ${check.Interval}`,
    isSet(check.Timeout) && `timeout ${check.Timeout}`,
  ]
    .filter(Boolean)
    .join(", ");
  return (
    <li>
      <h2>
        <StatusMark status={isMaintenance(check) ? "maintenance" : check.Status}>
          {check.Name || check.CheckID}
        </StatusMark>
      </h2>
      <p class="soft">
        {check.Status}
        {since > history.knownSinceMillis && (
          <>
            {" "}
            since <Time at={since} />
          </>
        )}
        {check.ServiceID && `, of ${check.ServiceID}`}
        {schedule && `, ${schedule}`}
      </p>
      <CheckThread runs={runs} now={history.nowMillis} />
      {check.Notes && <p>{check.Notes}</p>}
      {check.Output.trim() && (
        <pre tabIndex={0} role="region" aria-label={`Output of ${check.Name} ${check.ServiceID}`}>
          {check.Output.trim()}
        </pre>
      )}
      {earlier.length > 0 && (
        <details>
          <summary>Earlier states</summary>
          <ol>
            {earlier.map((run) => (
              <li key={run.fromMillis}>
                <StatusMark status={run.status} /> until <Time at={run.untilMillis} />{" "}
                <span class="soft">{run.output}</span>
              </li>
            ))}
          </ol>
        </details>
      )}
    </li>
  );
}

/** Consul formats unset durations as `0s`. */
const isSet = (text: string) => text !== "" && text !== "0s";
