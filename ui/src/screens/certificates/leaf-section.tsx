import { DataTable, type TableColumn } from "../../components/data-table";
import { FilterBar, useFilter } from "../../components/field";
import { EmptyList, ErrorMessage, LoadedData } from "../../components/loaded-data";
import { Section } from "../../components/page";
import { StatusMark } from "../../components/status";
import { clock, count, duration, moment } from "../../core/format";
import { url } from "../../core/paths";
import { ask, notify } from "../../core/questions";
import { useResource } from "../../core/resource";
import { useMissingRight } from "../../core/rights";
import { link } from "../../core/router";
import { keyIn } from "../../core/service-name";
import { useWrite } from "../../core/use-write";
import type { ProxyReport } from "../../data/observations";
import type { CaReport } from "./index";
import {
  leafCertificates,
  leafState,
  parseDuration,
  type IssuedLeaves,
  type LeafCertificate,
  type TrustedRoots,
} from "./leaf-certificates";

const DEFAULT_LIFETIME = "72h";

export function LeafSection({ roots, onChanged }: { roots: TrustedRoots; onChanged: () => void }) {
  const proxies = useResource<ProxyReport>("/v1/internal/ui/proxies", ["proxies"]);
  const issued = useResource<IssuedLeaves>("/v1/operator/ca/leaves", ["proxies"], { atMostEveryMillis: 15_000 });
  const settings = useResource<{ Config: { LeafCertTTL?: string } }>("/v1/connect/ca/configuration", ["leader"]);
  const lifetime = parseDuration(settings.data?.Config.LeafCertTTL ?? DEFAULT_LIFETIME);
  const rows = leafCertificates(proxies.data?.Proxies ?? [], issued.data);
  const reload = () => {
    issued.reload();
    onChanged();
  };
  return (
    <Section
      title="Certificates of services"
      aside={
        rows.length > 0 && (
          <span class="soft">Valid for {duration(lifetime)}; agents renew them before half of that</span>
        )
      }
    >
      <LoadedData of={proxies}>
        {() =>
          rows.length > 0 ? (
            <LeafTable rows={rows} lifetime={lifetime} activeRoot={roots.ActiveRootID} onChanged={reload} />
          ) : (
            <EmptyList
              info={proxies.info}
              title="No certificates yet"
              text="Each service with connect { sidecar_service {} } gets one."
              command="weft services register web.hcl"
            />
          )
        }
      </LoadedData>
      {(roots.CutOffs ?? []).map((cut) => (
        <p key={cut.SpiffeID} class="soft">
          Certificates of {keyIn(/\/ns\/([^/]+)/.exec(cut.SpiffeID)?.[1], cut.SpiffeID.split("/").at(-1) ?? "")} that
          were issued before {moment(cut.NotIssuedBefore)} are refused.
        </p>
      ))}
    </Section>
  );
}

interface LeafTableProps {
  rows: readonly LeafCertificate[];
  lifetime: number;
  activeRoot: string;
  onChanged: () => void;
}

function LeafTable({ rows, lifetime, activeRoot, onChanged }: LeafTableProps) {
  const write = useWrite<CaReport>();
  const missing = useMissingRight("operator:write");
  const shown = useFilter(rows, (row) => `${row.service} ${row.node} ${row.serial}`);
  const late = rows.filter((row) => row.isUsed && leafState(row, lifetime) !== "valid").length;
  const revoke = async (service: string) => {
    const isSure = await ask({
      title: `Revoke all certificates of ${service}?`,
      text: "Those that were issued before now are refused everywhere, also on open connections. Its agents get new ones at once. So does an intruder who still has access to a machine: remove that access first.",
      yes: "Revoke",
      isDangerous: true,
    });
    if (!isSure || !(await write.run("PUT", url`/v1/operator/ca/cut-off/${service}`)).ok) return;
    notify(`Certificates of ${service} that were issued before ${clock(Date.now(), true)} are refused.`);
    onChanged();
  };
  const columns: TableColumn<LeafCertificate>[] = [
    {
      id: "service",
      title: "Service",
      width: "24%",
      compare: (a, b) => a.service.localeCompare(b.service),
      cell: (row) => <a href={link`services/${row.service}`}>{row.service}</a>,
    },
    {
      id: "expires",
      title: "Expires in",
      width: "34%",
      compare: (a, b) => a.expiresMillis - b.expiresMillis,
      cell: (row) => <LeafLife row={row} lifetime={lifetime} />,
    },
    {
      id: "node",
      title: "Node",
      compare: (a, b) => a.node.localeCompare(b.node, "en", { numeric: true }),
      cell: (row) => <a href={link`nodes/${row.node}`}>{row.node}</a>,
    },
    {
      id: "root",
      title: "Root",
      from: "wide",
      width: "110px",
      cell: (row) => (
        <span class="soft">{row.rootId === "" ? "" : row.rootId === activeRoot ? "active" : "replaced"}</span>
      ),
    },
    {
      id: "action",
      title: <span class="hidden">Action</span>,
      width: "96px",
      from: "medium",
      cell: (row) =>
        !missing && (
          <button type="button" class="plain" disabled={write.isBusy} onClick={() => void revoke(row.service)}>
            Revoke…
          </button>
        ),
    },
  ];
  return (
    <>
      {late > 0 && (
        <p class="banner" role="status">
          <StatusMark status="warning">
            {count(late, "certificate")} should have been renewed. weft monitor on these nodes shows why (leaf.*).
          </StatusMark>
        </p>
      )}
      <FilterBar label="Filter by service, node or serial number" />
      <DataTable
        caption="Leaf certificates"
        columns={columns}
        rows={shown}
        rowKey={(row) => `${row.node} ${row.service}`}
        sort="expires:asc"
      />
      {write.error && <ErrorMessage error={write.error} onLook={onChanged} />}
    </>
  );
}

/** Shows the remaining lifetime of a certificate as text and as a bar. */
function LeafLife({ row, lifetime }: { row: LeafCertificate; lifetime: number }) {
  const left = row.expiresMillis - Date.now();
  const state = leafState(row, lifetime);
  if (!row.isUsed) return <span class="soft">{left > 0 ? duration(left) : "expired"}, in no proxy</span>;
  return (
    <span class={`certificate-life ${state}`} title={row.serial}>
      <span class="left">{state === "expired" ? "expired" : duration(left)}</span>
      <span class="thread" aria-hidden="true">
        <span style={{ width: `${Math.max(0, Math.min(100, (100 * left) / (lifetime || 1)))}%` }} />
      </span>
      {state === "late" && "not renewed"}
    </span>
  );
}
