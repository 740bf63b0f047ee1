import { useEffect, useRef, useState } from "preact/hooks";

import { DataTable, type TableColumn } from "../../components/data-table";
import { ErrorMessage, MissingRightNote, type ReportCoverage } from "../../components/loaded-data";
import { read } from "../../core/api";
import type { ApiError } from "../../core/api-error";
import { clock } from "../../core/format";
import { withQuery } from "../../core/paths";
import { useMissingRight } from "../../core/rights";
import type { RefusedRequest } from "../../data/observations";
import { RequestPanel } from "../refusals/request-panel";
import { isTrouble, requestName, tookText } from "../refusals/requests";

/**
 * Response of `GET /v1/internal/ui/tap`. Each request keeps the recording active for 20 seconds and returns what
 * was recorded since the time in `after`.
 */
interface TapReport extends ReportCoverage {
  NowMillis: number;
  Requests: readonly RefusedRequest[];
}

interface LiveRequest {
  key: number;
  request: RefusedRequest;
}

const PAUSE_MILLIS = 1_000;
/** Maximum number of requests shown. Older requests are dropped. */
const SHOWN_MAX = 200;

/** Shows the requests of a call in real time. Proxies record them only while the tap is running. */
export function LiveRequests({ source, destination }: { source: string; destination: string }) {
  const [isRunning, setRunning] = useState(false);
  const [onlyFailures, setOnlyFailures] = useState(false);
  const [chosen, setChosen] = useState<RefusedRequest>();
  const { rows, error } = useTap(
    isRunning,
    withQuery(`/v1/internal/ui/tap`, { source, destination, failures: onlyFailures ? "true" : "" }),
  );
  // Paths may contain secrets, so tapping requires write permission on either the source or the destination.
  const missing = useMissingRight("service:write", destination);
  const missingSource = useMissingRight("service:write", source);
  if (missing && missingSource) return <MissingRightNote missing={missing} />;
  const columns: TableColumn<LiveRequest>[] = [
    {
      id: "request",
      title: "Request",
      cell: ({ request }) => (
        <button type="button" class="plain" title={requestName(request)} onClick={() => setChosen(request)}>
          {requestName(request)}
        </button>
      ),
    },
    {
      id: "status",
      title: "Status",
      width: "58px",
      isNumber: true,
      cell: ({ request }) => <span class={isTrouble(request) ? "bad" : ""}>{request.Status || "–"}</span>,
    },
    {
      id: "took",
      title: "Took",
      width: "72px",
      isNumber: true,
      from: "medium",
      cell: ({ request }) => tookText(request),
    },
    { id: "time", title: "Time", width: "76px", isNumber: true, cell: ({ request }) => clock(request.AtMillis, true) },
  ];
  return (
    <div class="live-requests">
      <p class="buttons">
        <button type="button" class="button" onClick={() => setRunning(!isRunning)}>
          {isRunning ? "Pause" : rows.length > 0 ? "Go on" : "Show requests live"}
        </button>
        <label class="check">
          <input type="checkbox" checked={onlyFailures} onChange={() => setOnlyFailures(!onlyFailures)} />
          failures only
        </label>
      </p>
      {error && <ErrorMessage error={error} onRetry={() => setRunning(true)} />}
      {rows.length > 0 ? (
        <DataTable
          caption="Latest requests"
          class="requests"
          columns={columns}
          rows={rows}
          rowKey={({ key }) => String(key)}
          sortParameter="requests"
        />
      ) : (
        isRunning && !error && <p class="soft">Waiting for requests…</p>
      )}
      {chosen && <RequestPanel request={chosen} onClose={() => setChosen(undefined)} />}
    </div>
  );
}

/** Polls the tap endpoint while `isRunning` is true. Returns the collected requests, newest first. */
function useTap(isRunning: boolean, path: string): { rows: readonly LiveRequest[]; error: ApiError | undefined } {
  const [rows, setRows] = useState<readonly LiveRequest[]>([]);
  const [error, setError] = useState<ApiError>();
  const count = useRef(0);
  useEffect(() => {
    if (!isRunning) return;
    const controller = new AbortController();
    const id = `ui-${Math.random().toString(36).slice(2)}00000000`.slice(0, 16);
    const isOver = () => controller.signal.aborted;
    let after = 0;
    setError(undefined);
    const run = async () => {
      for (;;) {
        if (!document.hidden) {
          const result = await read<TapReport>(withQuery(path, { id, after }), { signal: controller.signal });
          if (isOver()) return;
          if (!result.ok) {
            setError(result.error);
            return;
          }
          after = result.data.NowMillis;
          const fresh = result.data.Requests.map((request): LiveRequest => ({ key: count.current++, request }));
          if (fresh.length > 0) setRows((old) => [...fresh, ...old].slice(0, SHOWN_MAX));
        }
        await new Promise((resolve) => setTimeout(resolve, PAUSE_MILLIS));
        if (isOver()) return;
      }
    };
    void run();
    return () => controller.abort();
  }, [isRunning, path]);
  return { rows, error };
}
