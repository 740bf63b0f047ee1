import { link } from "../core/router";
import type { CallRow } from "../data/calls";
import type { StepCounts } from "../data/observations";
import { inRange } from "../data/use-time-range";
import { pointedCall } from "../graph/traffic-graph";
import { callColumns, CallName } from "./call-columns";
import { DataTable, type TableColumn } from "./data-table";
import { axisWords, MomentSlider, SelectionNote, Threads, TimeMarks, type TimeWindow } from "./charts/threads";

interface CallTableProps {
  rows: readonly CallRow[];
  /** Time series of each call, indexed by row key. */
  series: ReadonlyMap<string, readonly StepCounts[]>;
  window: TimeWindow;
  /** Called when the user selects a time, or with `undefined` to clear the selection. */
  onChoose: (millis: number | undefined) => void;
}

/**
 * Table of the calls between services, with their metrics and timelines. It presents the same data
 * as the traffic graph.
 */
export function CallTable({ rows, series, window, onChoose }: CallTableProps) {
  const columns: TableColumn<CallRow>[] = [
    {
      id: "call",
      title: "Calls",
      cell: (row) => (
        <CallName row={row} href={inRange(link`traffic?source=${row.source}&destination=${row.destination}`)} />
      ),
      compare: (a, b) => a.key.localeCompare(b.key),
    },
    callColumns.rate,
    callColumns.failed,
    callColumns.statuses,
    callColumns.p95,
    {
      id: "when",
      title: <TimeMarks window={window} />,
      cell: (row) => <Threads window={window} series={series.get(row.key) ?? []} onChoose={onChoose} />,
    },
  ];
  return (
    <div class="calls">
      <DataTable
        caption={`Calls, with the ${axisWords(window)}`}
        sortParameter="calls"
        columns={columns}
        rows={rows}
        rowKey={(row) => row.key}
        onPoint={(row) => (pointedCall.value = row?.key)}
      />
      <div class="calls-foot">
        <SelectionNote window={window} onChoose={onChoose} />
        <MomentSlider window={window} onChoose={onChoose} />
      </div>
    </div>
  );
}
