import { useMemo } from "preact/hooks";

import { DataTable, type TableColumn } from "../../components/data-table";
import { FilterBar, useFilter } from "../../components/field";
import { EmptyList, LoadedData } from "../../components/loaded-data";
import { expiredCertificate } from "../../components/expiry";
import { Page } from "../../components/page";
import { severityOf, StatusMark } from "../../components/status";
import { duration, names } from "../../core/format";
import { useResource } from "../../core/resource";
import { link } from "../../core/router";
import { expiriesOf, type ObservedProxy, type ProxyReport } from "../../data/observations";
import type { ScreenDefinition } from "../screen";
import { ProxyScreen } from "./proxy";
import { proxyFindings, proxyStatus, versionCounts, type ProxyFinding } from "./proxy-state";
import "./proxies.css";

interface ProxyRow {
  proxy: ObservedProxy;
  findings: ProxyFinding[];
  status: string;
}

function ProxiesScreen() {
  const report = useResource<ProxyReport>("/v1/internal/ui/proxies", ["proxies"]);
  const rows = useMemo(() => report.data?.Proxies.map(rowOf) ?? [], [report.data]);
  return (
    <Page title="Proxies" facts={rows.length > 0 ? proxyFacts(rows) : []}>
      <LoadedData of={report}>
        {() =>
          rows.length > 0 ? (
            <ProxyTable rows={rows} />
          ) : (
            <EmptyList
              info={report.info}
              title="No proxies yet"
              text="A service with connect { sidecar_service {} } in its definition gets a proxy, which its agent runs."
              command="weft services register web.hcl"
            />
          )
        }
      </LoadedData>
    </Page>
  );
}

function rowOf(proxy: ObservedProxy): ProxyRow {
  const findings = proxyFindings(proxy);
  return { proxy, findings, status: proxyStatus(findings) };
}

function proxyFacts(rows: readonly ProxyRow[]) {
  const current = rows.filter(({ findings }) => !findings.some((finding) => finding.short.endsWith("behind"))).length;
  const versions = versionCounts(rows.map((row) => row.proxy));
  return [
    <>
      <b>
        {current} of {rows.length}
      </b>{" "}
      {rows.length === 1 ? "has" : "have"} the latest configuration
    </>,
    versions.length === 1
      ? `weft ${versions[0]?.[0] ?? ""}`
      : versions.length > 1 &&
        `different versions: ${names(versions.map(([version, number]) => `${number} × ${version}`))}`,
    expiredCertificate(rows.map(({ proxy }) => proxy)),
  ];
}

/** Returns the earliest expiry of a proxy's certificates, or 0 if it has none. */
const firstExpiry = (proxy: ObservedProxy) => expiriesOf(proxy).sort((a, b) => a - b)[0] ?? 0;

function ProxyTable({ rows }: { rows: readonly ProxyRow[] }) {
  const shown = useFilter(
    rows,
    ({ proxy }) =>
      `${proxy.Service} ${proxy.ID} ${proxy.Node} ${proxy.Version} ${proxy.Upstreams.map((upstream) => upstream.Name).join(" ")}`,
    (row) => row.status,
  );
  const byName = (a: ProxyRow, b: ProxyRow) =>
    a.proxy.Service.localeCompare(b.proxy.Service) ||
    a.proxy.Node.localeCompare(b.proxy.Node, "en", { numeric: true }) ||
    a.proxy.ID.localeCompare(b.proxy.ID);
  const byState = (a: ProxyRow, b: ProxyRow) =>
    severityOf(a.status) - severityOf(b.status) || b.proxy.BehindMillis - a.proxy.BehindMillis || byName(a, b);
  const columns: TableColumn<ProxyRow>[] = [
    {
      id: "service",
      title: "Proxy of",
      width: "22%",
      compare: byName,
      cell: ({ proxy }) => (
        <a href={link`proxies/${proxy.Node}/${proxy.ID}`}>
          {proxy.Service}{" "}
          <span class="soft">
            {proxy.ID === `${proxy.Service}-sidecar-proxy` ? "" : proxy.ID.replace(/-sidecar-proxy$/, "")}
          </span>
        </a>
      ),
    },
    { id: "state", title: "Configuration", width: "34%", compare: byState, cell: (row) => <StateCell row={row} /> },
    {
      id: "node",
      title: "Node",
      from: "medium",
      compare: (a, b) => a.proxy.Node.localeCompare(b.proxy.Node, "en", { numeric: true }) || byName(a, b),
      cell: ({ proxy }) => proxy.Node,
    },
    {
      id: "certificate",
      title: "Certificate",
      isNumber: true,
      from: "medium",
      compare: (a, b) => firstExpiry(a.proxy) - firstExpiry(b.proxy),
      cell: ({ proxy }) =>
        firstExpiry(proxy) === 0 ? (
          "–"
        ) : firstExpiry(proxy) > Date.now() ? (
          duration(firstExpiry(proxy) - Date.now())
        ) : (
          <b class="bad">expired</b>
        ),
    },
    {
      id: "upstreams",
      title: "Calls",
      from: "wide",
      width: "20%",
      cell: ({ proxy }) => (
        <span class="soft">
          {names(
            proxy.Upstreams.map((upstream) => upstream.Name),
            4,
          )}
        </span>
      ),
    },
  ];
  const number = (status: string) => rows.filter((row) => row.status === status).length;
  return (
    <>
      <FilterBar
        label="Filter by service, node or version"
        statuses={{ critical: number("critical"), warning: number("warning"), passing: number("passing") }}
      />
      <DataTable
        caption="Proxies"
        columns={columns}
        rows={shown}
        rowKey={({ proxy }) => `${proxy.Node} ${proxy.ID}`}
        sort="state:asc"
      />
    </>
  );
}

function StateCell({ row: { proxy, findings, status } }: { row: ProxyRow }) {
  const [worst] = findings;
  if (worst) {
    return (
      <StatusMark status={status}>
        <span class="shortened" title={worst.text}>
          {worst.short}
        </span>
      </StatusMark>
    );
  }
  return (
    <StatusMark status="passing">
      {proxy.CarriedBy ? `run by ${proxy.CarriedBy}` : `newest, index ${proxy.AppliedIndex}`}
    </StatusMark>
  );
}

export const proxyScreens: ScreenDefinition[] = [
  { path: "proxies", component: ProxiesScreen },
  { path: "proxies/:node/:id", component: ProxyScreen },
];
