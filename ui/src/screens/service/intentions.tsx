import { allowCall } from "../../components/allow-dialog";
import { DataTable, type TableColumn } from "../../components/data-table";
import { LoadedData } from "../../components/loaded-data";
import { explainCall } from "../../components/why-panel";
import { count, names, rate } from "../../core/format";
import { url } from "../../core/paths";
import { useResource } from "../../core/resource";
import { link } from "../../core/router";
import { isWildcard, keyIn, splitKey } from "../../core/service-name";
import { HIDDEN, isService } from "../../data/call-names";
import type { ServiceSummary } from "../../data/catalog";
import type { TrafficCall } from "../../data/observations";
import { splitPeerName } from "../../data/peer-name";
import { isIntended } from "../../data/refusal-reasons";
import { useTrafficReport } from "../../data/use-traffic";
import { intentionId } from "../intentions/intention";
import { decidedCalls, decisionText, type DecidedCalls, type Intention } from "./decisions";

/** Lists the intentions of a service in precedence order, with the calls of the last 15 minutes. */
export function ServiceIntentions({ name }: { name: string }) {
  const seen =
    useTrafficReport(url`/v1/internal/ui/traffic?window=15m&service=${name}`, ["traffic"], {
      atMostEveryMillis: 15_000,
    }).data?.Calls ?? [];
  const services =
    useResource<ServiceSummary[]>("/v1/internal/ui/services", ["services"], { atMostEveryMillis: 15_000 }).data ?? [];
  // This cluster's intentions do not apply to calls to a peer or to calls that a mesh gateway forwards.
  const calls = seen.filter(
    ({ Source, Destination }) =>
      [Source, Destination].every((end) => isService(end) || end === HIDDEN) &&
      !splitPeerName(Destination).peer &&
      !services.some(({ Kind, Name }) => Kind === "mesh-gateway" && Name === Source),
  );
  return (
    <>
      <IntentionTable
        name={name}
        side="destination"
        title={`Who may call ${name}`}
        calls={calls.filter((call) => call.Destination === name)}
      />
      <IntentionTable
        name={name}
        side="source"
        title={`What ${name} may call`}
        calls={calls.filter((call) => call.Source === name)}
      />
      <p class="buttons">
        <a class="button" href={link`intentions/create?destination=${name}`}>
          New intention…
        </a>
      </p>
    </>
  );
}

interface IntentionTableProps {
  name: string;
  /** Whether the service is the source or the destination of the calls. */
  side: "source" | "destination";
  title: string;
  calls: readonly TrafficCall[];
}

function IntentionTable({ name, side, title, calls }: IntentionTableProps) {
  // Always include the namespace, or the response would omit sources in other namespaces.
  const { namespace, name: short } = splitKey(name);
  const found = useResource<Record<string, Intention[]>>(
    url`/v1/connect/intentions/match?by=${side}&name=${namespace}/${short}`,
    ["config"],
  );
  // Check the source `*`, which is not the name of any service, to get the default decision.
  const others = useResource<{ Allowed: boolean }>(
    url`/v1/connect/intentions/check?source=${namespace}/*&destination=${name}`,
    ["config"],
  ).data;
  // In the source table, omit intentions whose destination is this service. The destination table lists them.
  const intentions =
    found.data &&
    (Object.values(found.data)[0] ?? []).filter(
      (intention) => side === "destination" || intention.DestinationName !== name,
    );
  const hasDefault = !intentions?.some(
    (intention) =>
      !intention.SourcePeer &&
      (side === "destination" ? intention.SourceName : intention.DestinationName) === keyIn(namespace, "*"),
  );
  const rows =
    intentions &&
    decidedCalls(intentions, calls).filter(
      ({ intention, calls }) => intention ?? (calls.length > 0 || (hasDefault && side === "destination")),
    );
  const otherOf = (row: Pick<Intention, "SourceName" | "DestinationName">) =>
    side === "destination" ? row.SourceName : row.DestinationName;
  const columns: TableColumn<DecidedCalls>[] = [
    {
      id: "name",
      title,
      width: "30%",
      cell: ({ intention }) =>
        intention ? (
          <IntentionLink intention={intention} other={otherOf(intention)} />
        ) : (
          <span class="soft">all others</span>
        ),
    },
    {
      id: "decision",
      title: "Decision",
      width: "26%",
      cell: ({ intention }) =>
        intention ? (
          decisionText(intention)
        ) : (
          <span class="soft">
            {others && side === "destination" ? `${others.Allowed ? "allowed" : "denied"} by default` : "by default"}
          </span>
        ),
    },
    { id: "calls", title: "Last 15 minutes", cell: (row) => <RealCalls row={row} side={side} /> },
    {
      id: "precedence",
      title: "Precedence",
      from: "wide",
      isNumber: true,
      cell: ({ intention }) => intention?.Precedence,
    },
  ];
  // The destination table already shows the error.
  if (found.error && side === "source") return null;
  return (
    <LoadedData of={{ ...found, data: rows }}>
      {(rows) =>
        rows.length > 0 && (
          <DataTable
            class="service-intentions"
            caption={title}
            columns={columns}
            rows={rows}
            rowKey={({ intention }) =>
              intention ? `${intention.SourceName} ${intention.SourcePeer ?? ""} ${intention.DestinationName}` : ""
            }
            sortParameter={side}
          />
        )
      }
    </LoadedData>
  );
}

function IntentionLink({
  intention: { SourceName, SourcePeer, DestinationName },
  other,
}: {
  intention: Intention;
  other: string;
}) {
  return (
    <a href={link`intentions/${intentionId({ source: SourceName, destination: DestinationName, peer: SourcePeer })}`}>
      {other === "*" ? "all services" : other}
      {SourcePeer && <span class="soft"> of {SourcePeer}</span>}
    </a>
  );
}

function RealCalls({ row: { intention, calls }, side }: { row: DecidedCalls; side: IntentionTableProps["side"] }) {
  const [refused] = calls.filter((call) => call.Refusals > 0);
  if (calls.length === 0) return <span class="soft">no calls</span>;
  const isExact = intention && !isWildcard(intention.SourceName) && !isWildcard(intention.DestinationName);
  const text = (call: TrafficCall) =>
    `${isExact ? "" : `${side === "destination" ? call.Source : call.Destination} `}${rate(call.PerSecond)}/s`;
  return (
    <span class="shortened">
      {names(calls.map(text), 4)}
      {refused && (
        <>
          {", "}
          <b class={calls.every((call) => call.Refusals === 0 || isIntended(call)) ? "soft" : "bad"}>
            {count(
              calls.reduce((sum, call) => sum + call.Refusals, 0),
              "refusal",
            )}
          </b>{" "}
          <button
            type="button"
            class="plain"
            onClick={() => explainCall({ source: refused.Source, destination: refused.Destination })}
          >
            Why?
          </button>{" "}
          {(!intention || (intention.Action === "deny" && isWildcard(intention.SourceName))) && (
            <button
              type="button"
              class="plain"
              onClick={() => allowCall({ source: refused.Source, destination: refused.Destination })}
            >
              Allow…
            </button>
          )}
        </>
      )}
    </span>
  );
}
