import { callColumns, CallName } from "../../components/call-columns";
import { DataTable, type TableColumn } from "../../components/data-table";
import { Threads, type TimeWindow } from "../../components/threads";
import type { CallRow } from "../../data/calls";
import type { StepCounts } from "../../data/observations";
import { pointedCall } from "../../graph/traffic-graph";
import { callHref } from "./call-address";

interface CallListProps {
  rows: readonly CallRow[];
  /** Time series by row key. */
  series: ReadonlyMap<string, readonly StepCounts[]>;
  window: TimeWindow;
  /** Key of the selected call, without the version. */
  chosen: string;
  onChoose: (millis: number) => void;
}

/** Lists calls with their metrics and traffic of the last 15 minutes. Clicking a call opens its panel. */
export function CallList({ rows, series, window, chosen, onChoose }: CallListProps) {
  const busiest = Math.max(1, ...[...series.values()].map(requestsPerStep));
  const columns: TableColumn<CallRow>[] = [
    {
      id: "call",
      title: "Calls",
      cell: (row) => <CallName row={row} href={callHref(row)} stays />,
      compare: (a, b) => a.key.localeCompare(b.key),
    },
    callColumns.rate,
    callColumns.failed,
    callColumns.statuses,
    callColumns.p95,
    {
      id: "when",
      title: <span class="hidden">Last 15 minutes</span>,
      cell: (row) => (
        <Threads window={window} series={series.get(row.key) ?? []} busiest={busiest} onChoose={onChoose} />
      ),
    },
  ];
  return (
    <DataTable
      caption="Calls, with the last 15 minutes"
      sortParameter="calls"
      columns={columns}
      rows={rows}
      rowKey={(row) => row.key}
      rowClass={(row) => (`${row.source} ${row.destination}` === chosen ? "chosen" : "")}
      onPoint={(row) => (pointedCall.value = row?.key)}
    />
  );
}

/** Returns the average number of requests per step, ignoring steps without requests. */
export function requestsPerStep(series: readonly StepCounts[]): number {
  const busy = series.map(([requests]) => requests).filter((requests) => requests > 0);
  return busy.reduce((sum, requests) => sum + requests, 0) / (busy.length || 1);
}
