import { allowCall } from "../../components/allow-dialog";
import { callColumns } from "../../components/call-columns";
import { DataTable, type TableColumn } from "../../components/data-table";
import { axisWords, Threads, TimeMarks } from "../../components/charts/threads";
import { explainCall } from "../../components/why-panel";
import { link } from "../../core/router";
import { displayName, isService } from "../../data/call-names";
import type { CallRow } from "../../data/calls";
import { inRange } from "../../data/use-time-range";
import type { ObservedTraffic } from "../../data/use-traffic";
import { pointedCall } from "../../graph/traffic-graph";

interface ServiceCallsProps {
  /** Whether this is the first table, which shows the change markers above its time axis. */
  isFirst: boolean;
  /** Heading of the first column. */
  title: string;
  rows: readonly CallRow[];
  traffic: ObservedTraffic;
  /** The service at the other end of the call. */
  otherOf: (row: CallRow) => string;
}

/** Lists the inbound or outbound calls of a service with their metrics, actions and timelines. */
export function ServiceCalls({
  isFirst,
  title,
  rows,
  traffic: { rows: all, series, window, choose },
  otherOf,
}: ServiceCallsProps) {
  const columns: TableColumn<CallRow>[] = [
    {
      id: "call",
      title,
      cell: (row) => <OtherService name={otherOf(row)} version={row.subset} />,
      compare: (a, b) => otherOf(a).localeCompare(otherOf(b)),
    },
    callColumns.rate,
    callColumns.failed,
    callColumns.statuses,
    callColumns.p95,
    {
      id: "why",
      title: <span class="hidden">Reasons</span>,
      width: all.some((row) => row.isAllowable) ? "140px" : "72px",
      cell: (row) => <CallActions row={row} />,
    },
    {
      id: "when",
      title: isFirst ? <TimeMarks window={window} /> : `The ${axisWords(window)}`,
      cell: (row) => <Threads window={window} series={series.get(row.key) ?? []} onChoose={choose} />,
    },
  ];
  return (
    <div class="calls service-calls">
      <DataTable
        caption={title}
        sortParameter={title === "Calls" ? "calls" : "callers"}
        columns={columns}
        rows={rows}
        rowKey={(row) => row.key}
        onPoint={(row) => (pointedCall.value = row?.key)}
      />
    </div>
  );
}

function OtherService({ name, version }: { name: string; version: string }) {
  const text = (
    <>
      {name} {version && <span class="soft">{version}</span>}
    </>
  );
  return isService(name) ? (
    <a href={inRange(link`services/${name}`)}>{text}</a>
  ) : (
    <span class="soft">{displayName(name)}</span>
  );
}

function CallActions({ row }: { row: CallRow }) {
  const call = { source: row.source, destination: row.destination };
  if (!isService(row.source) || !isService(row.destination)) return null;
  const names = `${row.source} calls ${row.destination}`;
  return (
    <span class="buttons">
      <button type="button" class="plain" aria-label={`Why? ${names}`} onClick={() => explainCall(call)}>
        Why?
      </button>
      {row.isAllowable && (
        <button type="button" class="plain" aria-label={`Allow… ${names}`} onClick={() => allowCall(call)}>
          Allow…
        </button>
      )}
    </span>
  );
}
