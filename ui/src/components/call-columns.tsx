import { bytes, clock, latency, percent, rate } from "../core/format";
import { callTitle, displayName, NOT_FORWARDED } from "../data/call-names";
import { isDenied, isFailing, isMostly4xx, isRefused, stoppedWord, type CallRow } from "../data/calls";
import type { TableColumn } from "./data-table";

const errorShare = (row: CallRow) => row.failed + row.refused + row.clientErrors;

/** Table columns for the metrics of a call. */
export const callColumns = {
  rate: {
    id: "rate",
    title: "Requests/s",
    width: "86px",
    isNumber: true,
    cell: (row) => rate(row.perSecond),
    compare: (a, b) => a.perSecond - b.perSecond,
  },
  failed: {
    id: "failed",
    title: "Errors",
    width: "130px",
    isNumber: true,
    cell: (row) => <CallErrors row={row} />,
    compare: (a, b) => errorShare(a) - errorShare(b),
  },
  statuses: { id: "statuses", title: "Status codes", width: "200px", cell: (row) => <StatusCodes row={row} max={2} /> },
  // The p95 latency. It is omitted if nearly all requests were refused, because it would be meaningless.
  p95: {
    id: "p95",
    title: "p95",
    width: "78px",
    isNumber: true,
    from: "medium",
    cell: (row) => (row.refused > 0.995 || row.p95 === 0 ? "–" : latency(row.p95)),
    compare: (a, b) => a.p95 - b.p95,
  },
} satisfies Record<string, TableColumn<CallRow>>;

/** Shows the most important error state of a call. The order is: stopped, refused, failing, mostly 4xx, denied. */
export function CallErrors({ row }: { row: CallRow }) {
  const refused = row.refused > 0.995 ? "all" : percent(row.refused);
  if (row.stopped)
    return (
      <span
        class={row.isTcp ? "soft" : "odd"}
        title={`No ${row.isTcp ? "new connections" : "requests"} since ${clock(row.stopped.atMillis)}`}
      >
        {stoppedWord(row)}
        {!row.isTcp && ` ${clock(row.stopped.atMillis)}`}
      </span>
    );
  if (isRefused(row)) return <b class="bad">{refused} refused</b>;
  if (isFailing(row)) return <b class="bad failed-share">{percent(row.failed)}</b>;
  if (isMostly4xx(row)) return <b class="odd">{percent(row.clientErrors)} 4xx</b>;
  if (isDenied(row))
    return (
      <span class="soft" title="Denied by an intention, as configured">
        {refused} denied
      </span>
    );
  if (row.clientErrors > row.failed) return <span>{percent(row.clientErrors)} 4xx</span>;
  return <span class="failed-share">{row.failed > 0 ? percent(row.failed) : "0"}</span>;
}

/** Shows the most frequent status codes of a call. Each code shares a frame with its percentage. */
export function StatusCodes({ row, max = Infinity }: { row: CallRow; max?: number }) {
  const counts = Object.entries(row.statuses).sort(([, a], [, b]) => b - a);
  if (counts.length === 0)
    return (
      <span class="soft">{row.isTcp ? `TCP${row.bytesPerSecond ? `, ${bytes(row.bytesPerSecond)}/s` : ""}` : "–"}</span>
    );
  const total = counts.reduce((sum, [, count]) => sum + count, 0);
  return (
    <span class="status-codes" title={counts.map(([code, count]) => `${code}: ${percent(count / total)}`).join(", ")}>
      {counts.slice(0, max).map(([code, count]) => (
        <span key={code} class={`status-code status-${code.charAt(0)}xx`}>
          <b>{code}</b>
          {counts.length > 1 && `: ${percent(count / total)}`}
        </span>
      ))}
      {counts.length > max && <span>+{counts.length - max}</span>}
    </span>
  );
}

/** A link that shows the source and destination of a call. Set `stays` if the link opens a panel on the same page. */
export function CallName({ row, href, stays }: { row: CallRow; href: string; stays?: true }) {
  if (row.source === "" && row.destination === "") return <span class="soft">all other calls</span>;
  return (
    <a href={href} data-stay={stays}>
      {row.destination === NOT_FORWARDED ? (
        callTitle(row.source, row.destination)
      ) : (
        <>
          {displayName(row.source)}{" "}
          <span class="to" role="img" aria-label="calls">
            →
          </span>{" "}
          {displayName(row.destination)} {row.subset && <span class="soft">{row.subset}</span>}
        </>
      )}
    </a>
  );
}
