import { callColumns, CallName } from "../../components/call-columns";
import { DataTable, type TableColumn } from "../../components/data-table";
import { axisWords, Threads, type TimeWindow } from "../../components/charts/threads";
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

/** Lists calls with their metrics and timelines. Clicking a call opens its panel. */
export function CallList({ rows, series, window, chosen, onChoose }: CallListProps) {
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
      title: <span class="hidden">Timeline</span>,
      cell: (row) => <Threads window={window} series={series.get(row.key) ?? []} onChoose={onChoose} />,
    },
  ];
  return (
    <DataTable
      caption={`Calls, with the ${axisWords(window)}`}
      sortParameter="calls"
      columns={columns}
      rows={rows}
      rowKey={(row) => row.key}
      rowClass={(row) => (`${row.source} ${row.destination}` === chosen ? "chosen" : "")}
      onPoint={(row) => (pointedCall.value = row?.key)}
    />
  );
}
