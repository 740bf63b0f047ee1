import { link } from "../core/router";
import type { CallRow } from "../data/calls";
import type { StepCounts } from "../data/observations";
import { pointedCall } from "../graph/traffic-graph";
import { callColumns, CallName } from "./call-columns";
import { DataTable, type TableColumn } from "./data-table";
import { MomentSlider, Threads, TimeMarks, type TimeWindow } from "./threads";

interface CallTableProps {
  rows: readonly CallRow[];
  /** Time series of each call, indexed by row key. */
  series: ReadonlyMap<string, readonly StepCounts[]>;
  window: TimeWindow;
  /** Called when the user selects a time, or with `undefined` to return to the current time. */
  onChoose: (millis: number | undefined) => void;
}

/**
 * Table of the calls between services, with metrics for the last minute and a 15-minute timeline. It presents the
 * same data as the traffic graph.
 */
export function CallTable({ rows, series, window, onChoose }: CallTableProps) {
  const busiest = Math.max(1, ...[...series.values()].map(meanOfBusySteps));
  const columns: TableColumn<CallRow>[] = [
    {
      id: "call",
      title: "Calls",
      cell: (row) => <CallName row={row} href={link`traffic?source=${row.source}&destination=${row.destination}`} />,
      compare: (a, b) => a.key.localeCompare(b.key),
    },
    callColumns.rate,
    callColumns.failed,
    callColumns.statuses,
    callColumns.p95,
    {
      id: "when",
      title: <TimeMarks window={window} />,
      cell: (row) => (
        <Threads window={window} series={series.get(row.key) ?? []} busiest={busiest} onChoose={onChoose} />
      ),
    },
  ];
  return (
    <div class="calls">
      <DataTable
        caption="Calls, with the last 15 minutes"
        sortParameter="calls"
        columns={columns}
        rows={rows}
        rowKey={(row) => row.key}
        onPoint={(row) => (pointedCall.value = row?.key)}
      />
      <div class="calls-foot">
        {window.at === undefined ? (
          <span class="soft">Select a time to see earlier traffic</span>
        ) : (
          <button type="button" class="plain" onClick={() => onChoose(undefined)}>
            Back to now
          </button>
        )}
        <MomentSlider window={window} onChoose={onChoose} />
      </div>
    </div>
  );
}

function meanOfBusySteps(series: readonly StepCounts[]): number {
  const busy = series.map(([requests]) => requests).filter((requests) => requests > 0);
  return busy.reduce((sum, requests) => sum + requests, 0) / (busy.length || 1);
}
