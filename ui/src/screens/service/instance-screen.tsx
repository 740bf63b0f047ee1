import type { ComponentChildren } from "preact";

import { DataTable } from "../../components/data-table";
import { EmptyMessage, LoadedData } from "../../components/loaded-data";
import { Page } from "../../components/page";
import { StatusMark } from "../../components/status";
import { Tabs } from "../../components/tabs";
import { explain, explainCall } from "../../components/why-panel";
import { names } from "../../core/format";
import { url } from "../../core/paths";
import { link } from "../../core/router";
import type { ScreenProps } from "../screen";
import { useCheckHistory } from "./check-history";
import { CheckList } from "./check-list";
import { isInService, withPort, type InstanceRow, type ProxyUpstream } from "./health";
import { InstanceMetadata } from "./instance-metadata";
import { ProxyState } from "./instance-table";
import { maintenanceOf, MaintenanceButton } from "./maintenance";
import { useInstances } from "./use-instances";

interface InstanceTab {
  path: string;
  title: string;
  count?: number;
  content: ComponentChildren;
}

/** Shows the checks, proxy and addresses of a service instance. */
export function InstanceScreen({ parameters: { name = "", node = "", id = "", tab } }: ScreenProps) {
  const instances = useInstances(name);
  const row = instances.data?.find((row) => row.node === node && row.service.ID === id);
  return (
    <Page
      title={id}
      parent={{ title: name, href: link`services/${name}/instances` }}
      facts={row && factsOf(row)}
      actions={row && <InstanceActions row={row} reload={instances.reload} />}
    >
      <LoadedData of={instances}>
        {() =>
          row ? (
            <InstanceParts name={name} row={row} tab={tab} />
          ) : (
            <EmptyMessage
              title={`${id} is not registered on ${node}`}
              text="It was removed, or has moved to another node. See the list of instances."
            />
          )
        }
      </LoadedData>
    </Page>
  );
}

function factsOf(row: InstanceRow): ComponentChildren[] {
  return [
    <StatusMark status={row.status} />,
    <>
      {row.pod && `pod ${row.pod} `}on <a href={link`nodes/${row.agentNode}`}>{row.agentNode}</a>
    </>,
    row.address,
    row.sidecar && (
      <>
        <a href={link`proxies/${row.agentNode}/${row.sidecar.ID}`}>proxy</a>: <ProxyState row={row} />
      </>
    ),
  ];
}

function InstanceActions({ row, reload }: { row: InstanceRow; reload: () => void }) {
  const { ID, Service } = row.service;
  const isOn = row.checks.some((check) => check.CheckID.startsWith("_service_maintenance:") && check.ServiceID === ID);
  return (
    <>
      {!isInService(row) && (
        <button type="button" class="button" onClick={() => explain("health", Service)}>
          Why is it unhealthy?
        </button>
      )}
      <MaintenanceButton
        subject={ID}
        node={row.node}
        path={url`/v1/agent/service/maintenance/${ID}`}
        right="service:write"
        rightName={Service}
        command={maintenanceOf(ID)}
        isOn={isOn}
        onDone={reload}
      />
    </>
  );
}

function InstanceParts({ name, row, tab }: { name: string; row: InstanceRow; tab: string | undefined }) {
  const { service, sidecar } = row;
  const history = useCheckHistory(name);
  const proxy = (sidecar ?? service).Proxy;
  const exposed = proxy?.Expose?.Paths ?? [];
  const upstreams = proxy?.Upstreams ?? [];
  const addresses = addressesOf(row);
  const tabs: InstanceTab[] = [
    {
      path: "health-checks",
      title: "Health checks",
      count: row.checks.length,
      content: <CheckList checks={row.checks} history={history} />,
    },
    ...(sidecar || upstreams.length > 0
      ? [
          {
            path: "upstreams",
            title: "Upstreams",
            count: upstreams.length,
            content: <UpstreamTable row={row} upstreams={upstreams} />,
          },
        ]
      : []),
    ...(exposed.length > 0 || proxy?.Expose?.Checks
      ? [{ path: "exposed-paths", title: "Exposed paths", count: exposed.length, content: <ExposedPaths row={row} /> }]
      : []),
    { path: "addresses", title: "Addresses", count: addresses.length, content: <AddressTable addresses={addresses} /> },
    // Both `tags-and-meta` and `metadata` select this tab.
    {
      path: tab === "tags-and-meta" ? tab : "metadata",
      title: "Tags and metadata",
      content: <InstanceMetadata row={row} />,
    },
  ];
  const shown = tabs.find(({ path }) => path === tab) ?? tabs[0];
  return (
    <>
      {row.proxy?.Problems.map((problem) => (
        <p key={problem.Detail} class="banner">
          <StatusMark status="warning">{problem.Detail}</StatusMark>
        </p>
      ))}
      <Tabs
        label={`Parts of ${service.ID}`}
        tabs={tabs.map(({ title, path, count }) => ({
          title,
          href: link`services/${name}/instances/${row.node}/${service.ID}/${path}`,
          ...(count !== undefined && { count }),
        }))}
      />
      {shown?.content}
    </>
  );
}

function UpstreamTable({
  row: { service, proxy },
  upstreams,
}: {
  row: InstanceRow;
  upstreams: readonly ProxyUpstream[];
}) {
  if (upstreams.length === 0)
    return (
      <EmptyMessage
        title="No upstreams"
        text="Upstreams are the services that it calls through its proxy. They are part of its registration."
      />
    );
  const endpointsOf = (upstream: ProxyUpstream) =>
    proxy?.Upstreams.find((other) => other.Name === upstream.DestinationName)?.Endpoints;
  return (
    <DataTable
      caption="Upstreams"
      rows={upstreams}
      rowKey={(upstream) => `${upstream.DestinationName} ${upstream.LocalBindPort ?? ""}`}
      columns={[
        {
          id: "name",
          title: "Upstream",
          width: "24%",
          compare: (a, b) => a.DestinationName.localeCompare(b.DestinationName),
          cell: ({ DestinationName, DestinationType }) =>
            DestinationType === "prepared_query" ? (
              `query ${DestinationName}`
            ) : (
              <a href={link`services/${DestinationName}`}>{DestinationName}</a>
            ),
        },
        {
          id: "address",
          title: "Called at",
          width: "24%",
          cell: (upstream) =>
            upstream.LocalBindSocketPath ?? withPort(upstream.LocalBindAddress ?? "127.0.0.1", upstream.LocalBindPort),
        },
        {
          id: "endpoints",
          title: "Leads to",
          from: "medium",
          cell: (upstream) => <Endpoints addresses={endpointsOf(upstream)} />,
        },
        {
          id: "why",
          title: <span class="hidden">Reasons</span>,
          width: "70px",
          cell: ({ DestinationName }) => (
            <button
              type="button"
              class="plain"
              aria-label={`Why? ${service.Service} calls ${DestinationName}`}
              onClick={() => explainCall({ source: service.Service, destination: DestinationName })}
            >
              Why?
            </button>
          ),
        },
      ]}
    />
  );
}

/** Shows the proxy addresses that an upstream currently resolves to. */
function Endpoints({ addresses }: { addresses: readonly string[] | undefined }) {
  if (!addresses) return <span class="soft">not reported</span>;
  return addresses.length > 0 ? (
    <span class="soft">{names(addresses, 4)}</span>
  ) : (
    <StatusMark status="critical">no healthy instance</StatusMark>
  );
}

function ExposedPaths({ row: { sidecar, service, proxy, node } }: { row: InstanceRow }) {
  const { Checks, Paths = [] } = (sidecar ?? service).Proxy?.Expose ?? {};
  // weft's own proxies ignore exposed paths and always require a certificate. Third-party proxies may expose
  // them.
  const isIgnored = proxy?.CarriedBy === "";
  const subject = Checks ? "these paths and those of its checks" : "these paths";
  return (
    <>
      <p class="service-note">
        {isIgnored
          ? `The registration exposes ${subject}, but the proxy demands a certificate for each path. Let monitoring call the application itself.`
          : `The proxy serves ${subject} to everyone who reaches ${node}, without a certificate.`}
      </p>
      <DataTable
        caption="Exposed paths"
        rows={Paths}
        rowKey={(path) => `${path.ListenerPort} ${path.Path}`}
        columns={[
          { id: "path", title: "Path", width: "40%", cell: (path) => path.Path },
          { id: "listener", title: "Port", isNumber: true, cell: (path) => path.ListenerPort },
          { id: "local", title: "Application", isNumber: true, cell: (path) => path.LocalPathPort },
          { id: "protocol", title: "Protocol", from: "medium", cell: (path) => path.Protocol ?? "http" },
        ]}
      />
    </>
  );
}

interface NamedAddress {
  name: string;
  address: string;
}

/** Returns the instance's own address, its tagged addresses and the address of its proxy. */
function addressesOf({ service, address, sidecar, proxy }: InstanceRow): NamedAddress[] {
  const tagged = Object.entries(service.TaggedAddresses ?? {}).map(([name, { Address, Port }]) => ({
    name,
    address: withPort(Address, Port),
  }));
  return [
    { name: "service", address },
    ...tagged,
    ...(sidecar
      ? [
          {
            name: "proxy",
            address: proxy ? proxy.Listen : withPort(sidecar.Address || address.replace(/:\d+$/, ""), sidecar.Port),
          },
        ]
      : []),
  ];
}

function AddressTable({ addresses }: { addresses: readonly NamedAddress[] }) {
  return (
    <DataTable
      caption="Addresses"
      rows={addresses}
      rowKey={({ name }) => name}
      columns={[
        { id: "name", title: "For", width: "30%", cell: ({ name }) => name },
        { id: "address", title: "Address", cell: ({ address }) => address },
      ]}
    />
  );
}
