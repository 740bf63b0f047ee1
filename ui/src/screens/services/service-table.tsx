import { useMemo } from "preact/hooks";

import { CallErrors } from "../../components/call-columns";
import { DataTable, type TableColumn } from "../../components/data-table";
import { FilterBar, useFilter } from "../../components/field";
import { severityOf, StatusMark } from "../../components/status";
import { Threads } from "../../components/charts/threads";
import { rate } from "../../core/format";
import { link } from "../../core/router";
import { isService } from "../../data/call-names";
import { isFailing, isRefused } from "../../data/calls";
import { kindTitle, serviceStatus, type ServiceSummary } from "../../data/catalog";
import { useTraffic } from "../../data/use-traffic";
import { FilterSelect, useChosen } from "./filter-select";
import { receivedTraffic, troubleOf, type ReceivedTraffic } from "./received-traffic";
import "./services.css";

/** A service summary from the agent, with an extra field that only this table uses. */
type ListedService = ServiceSummary & { ConnectNative?: boolean };

/** Filters for the values of `?kind=`, which are the same as in the Consul UI. */
const KINDS: Record<string, (service: ListedService) => boolean> = {
  "in-mesh": (service) => meshMark(service) !== "",
  "not-in-mesh": (service) => meshMark(service) === "",
  service: (service) => !service.Kind,
  "ingress-gateway": (service) => service.Kind === "ingress-gateway",
  "terminating-gateway": (service) => service.Kind === "terminating-gateway",
  "mesh-gateway": (service) => service.Kind === "mesh-gateway",
  "api-gateway": (service) => service.Kind === "api-gateway",
};

/** Describes how a service is connected to the mesh. Returns an empty string if it is not in the mesh. */
function meshMark(service: ListedService): string {
  if (service.Kind) return kindTitle(service.Kind);
  return service.ConnectedWithProxy
    ? "proxy"
    : service.ConnectNative
      ? "native"
      : service.ConnectedWithGateway
        ? "through a gateway"
        : "";
}

/** Lists services with their checks and incoming traffic. Services with problems come first. */
export function ServiceTable({ rows }: { rows: readonly ListedService[] }) {
  const { rows: calls, series, window } = useTraffic();
  const received = useMemo(() => receivedTraffic(calls, series), [calls, series]);
  const [kinds, sources] = [useChosen("kind"), useChosen("source")];
  const chosen = rows.filter(
    (service) =>
      (kinds.length === 0 || kinds.some((kind) => KINDS[kind]?.(service))) &&
      (sources.length === 0 || sources.some((source) => service.ExternalSources.includes(source))),
  );
  const shown = useFilter(
    chosen,
    (service) => `${service.Name} ${service.Tags.join(" ")} ${service.Nodes.join(" ")}`,
    serviceStatus,
  );
  const of = (service: ListedService) => received.get(service.Name);
  const byName = (a: ListedService, b: ListedService) => a.Name.localeCompare(b.Name);
  // Failing calls raise the severity even if all checks pass.
  const severity = (service: ListedService) =>
    serviceStatus(service) === "passing" && troubleOf(of(service)) > 0 ? 0.5 : severityOf(serviceStatus(service));
  const bySeverity = (a: ListedService, b: ListedService) => severity(a) - severity(b) || byName(a, b);
  const columns: TableColumn<ListedService>[] = [
    {
      id: "name",
      title: "Service",
      width: "23%",
      compare: byName,
      cell: (service) => <ServiceName service={service} />,
    },
    {
      id: "status",
      title: "Checks",
      width: "132px",
      compare: bySeverity,
      cell: (service) => <ServiceChecks service={service} />,
    },
    {
      id: "mesh",
      title: "Mesh",
      width: "158px",
      from: "wide",
      compare: (a, b) => meshMark(a).localeCompare(meshMark(b)),
      cell: (service) => <span class="soft">{meshMark(service) || "–"}</span>,
    },
    {
      id: "instances",
      title: "Instances",
      width: "84px",
      isNumber: true,
      from: "medium",
      compare: (a, b) => a.InstanceCount - b.InstanceCount,
      cell: (service) => service.InstanceCount,
    },
    {
      id: "rate",
      title: "Requests/s",
      width: "92px",
      isNumber: true,
      from: "medium",
      compare: (a, b) => (of(a)?.perSecond ?? 0) - (of(b)?.perSecond ?? 0),
      cell: (service) => rateText(of(service)),
    },
    {
      id: "failed",
      title: "Errors",
      width: "130px",
      isNumber: true,
      compare: (a, b) => troubleOf(of(a)) - troubleOf(of(b)),
      cell: (service) => <WorstCall traffic={of(service)} />,
    },
    {
      id: "when",
      title: "Last 15 minutes",
      from: "wide",
      cell: (service) => <Threads window={window} series={of(service)?.series ?? []} />,
    },
  ];
  const status = (name: string) => chosen.filter((service) => serviceStatus(service) === name).length;
  const number = (names: readonly string[], is: (service: ListedService, name: string) => boolean) =>
    Object.fromEntries(names.map((name) => [name, rows.filter((service) => is(service, name)).length]));
  return (
    <>
      <FilterBar
        label="Filter by name, tag or node"
        statuses={{ critical: status("critical"), warning: status("warning"), passing: status("passing") }}
      >
        <FilterSelect
          parameter="kind"
          all="All kinds"
          total={rows.length}
          counts={number(Object.keys(KINDS), (service, kind) => KINDS[kind]?.(service) ?? false)}
        />
        <FilterSelect
          parameter="source"
          all="All sources"
          total={rows.length}
          counts={number([...new Set(rows.flatMap((service) => service.ExternalSources))], (service, source) =>
            service.ExternalSources.includes(source),
          )}
        />
      </FilterBar>
      <DataTable
        class="services"
        caption="Services"
        columns={columns}
        rows={shown}
        rowKey={(service) => `${service.Name} ${service.Kind ?? ""}`}
        sort="status:asc"
      />
    </>
  );
}

function ServiceName({ service }: { service: ListedService }) {
  const notes = [...service.ExternalSources.map((source) => `from ${source}`), ...service.Tags].join(", ");
  return (
    <a href={link`services/${service.Name}`}>
      {service.Name} {notes && <span class="soft">{notes}</span>}
    </a>
  );
}

function ServiceChecks({ service }: { service: ListedService }) {
  const status = serviceStatus(service);
  const text = {
    critical: `${service.ChecksCritical} critical`,
    warning: `${service.ChecksWarning} warning`,
    passing: "passing",
  }[status];
  return <StatusMark status={status}>{text}</StatusMark>;
}

const rateText = (traffic: ReceivedTraffic | undefined) => (traffic ? rate(traffic.perSecond) : "–");

/** Shows the errors of the worst call, such as `5 % of v2`. */
function WorstCall({ traffic }: { traffic: ReceivedTraffic | undefined }) {
  if (!traffic) return <>–</>;
  const { worst } = traffic;
  if (isRefused(worst)) return <b class="bad">refuses {isService(worst.source) ? worst.source : "calls"}</b>;
  return (
    <>
      <CallErrors row={worst} /> {worst.subset && isFailing(worst) && <span class="soft">of {worst.subset}</span>}
    </>
  );
}
