import type { ComponentChildren } from "preact";
import { useEffect } from "preact/hooks";

import { Loading, LoadedData } from "../../components/loaded-data";
import { Page } from "../../components/page";
import { Tabs } from "../../components/tabs";
import { explain } from "../../components/why-panel";
import { datacenter } from "../../core/datacenter";
import { count, percent, rate } from "../../core/format";
import { url } from "../../core/paths";
import { useResource, type Resource } from "../../core/resource";
import { link, linkToPath, navigate } from "../../core/router";
import { settings } from "../../core/settings";
import { CLIENTS, displayName } from "../../data/call-names";
import { allCalls, totalRow } from "../../data/calls";
import { kindTitle, type ServiceSummary } from "../../data/catalog";
import type { TrafficReport } from "../../data/observations";
import { CanaryDetails, useCanaries } from "../canary/canary";
import { GatewayDetails } from "../gateway/gateway";
import type { ScreenDefinition, ScreenProps } from "../screen";
import { ServiceTable } from "../services/service-table";
import { dashboardUrl } from "./dashboard-url";
import { isInService, type InstanceRow } from "./health";
import { InstanceScreen } from "./instance-screen";
import { InstanceTable } from "./instance-table";
import { ServiceIntentions } from "./intentions";
import { Routing } from "./routing";
import { TagTable } from "./tag-table";
import { Topology } from "./topology";
import { useInstances } from "./use-instances";

interface ServiceTab {
  path: string;
  title: string;
  count?: number;
  content: () => ComponentChildren;
}

function ServiceScreen({ parameters: { name = "", tab } }: ScreenProps) {
  const instances = useInstances(name);
  const rows = instances.data ?? [];
  const hasCanary = useCanaries().some(({ Service }) => Service === name) || tab === "canary";
  const tabs = instances.data || instances.error ? tabsOf(name, instances, hasCanary) : [];
  const shown = tabs.find(({ path }) => path === tab) ?? tabs[0];
  const dashboard = dashboardUrl(settings.dashboards.service, name, datacenter);
  return (
    <Page
      title={name}
      parent={{ title: "Services", href: link`services` }}
      facts={useFacts(name, rows)}
      actions={
        <>
          {rows.length > 0 && (
            <button type="button" class="button" onClick={() => explain("health", name)}>
              {rows.every(isInService) ? "Explain health" : "Why is it unhealthy?"}
            </button>
          )}
          {dashboard && (
            <a class="button" href={dashboard} target="_blank" rel="noreferrer">
              Dashboard ↗
            </a>
          )}
        </>
      }
    >
      {shown ? (
        <>
          <Tabs
            label={`Parts of ${name}`}
            tabs={tabs.map(({ title, path, count }) => ({
              title,
              href: link`services/${name}/${path}`,
              ...(count !== undefined && { count }),
            }))}
          />
          {shown.content()}
        </>
      ) : (
        <Loading />
      )}
    </Page>
  );
}

function tabsOf(name: string, instances: Resource<InstanceRow[]>, hasCanary: boolean): ServiceTab[] {
  const rows = instances.data ?? [];
  const kind = rows[0]?.service.Kind ?? "";
  const tags = new Set(rows.flatMap((row) => row.service.Tags)).size;
  const list: ServiceTab = {
    path: "instances",
    title: "Instances",
    count: rows.length,
    content: () => (
      <LoadedData
        of={instances}
        empty={{
          title: `No instance of ${name} is registered`,
          text: "An agent registers the services on its machine.",
          command: "weft services register service.hcl",
        }}
      >
        {(rows) => <InstanceTable of={name} rows={rows} />}
      </LoadedData>
    ),
  };
  const tagged: ServiceTab[] =
    tags > 0 ? [{ path: "tags", title: "Tags", count: tags, content: () => <TagTable name={name} rows={rows} /> }] : [];
  const topology: ServiceTab = {
    path: "topology",
    title: "Topology",
    content: () => <Topology name={name} rows={rows} />,
  };
  const gateway: ServiceTab = {
    path: "gateway",
    title: "Gateway",
    content: () => <GatewayDetails name={name} kind={kind} />,
  };
  if (kind === "api-gateway") return [gateway, topology, list, ...tagged];
  if (kind === "ingress-gateway" || kind === "terminating-gateway") {
    // Use the same tab names as the Consul UI.
    const [path, title] = kind === "ingress-gateway" ? ["upstreams", "Upstreams"] : ["services", "Linked services"];
    return [
      ...(kind === "ingress-gateway" ? [gateway] : []),
      topology,
      { path, title, content: () => <LinkedServices gateway={name} /> },
      list,
      ...tagged,
    ];
  }
  const isInMesh = rows.some((row) => row.sidecar ?? row.service.Connect?.Native);
  const rules: ServiceTab[] = [
    { path: "intentions", title: "Intentions", content: () => <ServiceIntentions name={name} /> },
    { path: "routing", title: "Routing", content: () => <Routing name={name} rows={rows} /> },
    ...(hasCanary ? [{ path: "canary", title: "Canary", content: () => <CanaryDetails service={name} /> }] : []),
  ];
  if (isInMesh) return [topology, list, ...rules, ...tagged];
  // Show intentions and routing without instances too, because they can be configured first.
  return rows.length === 0 ? [list, ...rules] : [list, ...tagged];
}

function LinkedServices({ gateway }: { gateway: string }) {
  const linked = useResource<ServiceSummary[]>(url`/v1/internal/ui/gateway-services-nodes/${gateway}`, [
    "services",
    "checks",
    "config",
  ]);
  return (
    <LoadedData
      of={linked}
      empty={{
        title: "No service is linked to this gateway",
        text: "Its config entry names the services.",
        command: "weft config write gateway.hcl",
      }}
    >
      {(rows) => <ServiceTable rows={rows} />}
    </LoadedData>
  );
}

function useFacts(name: string, rows: readonly InstanceRow[]): ComponentChildren[] {
  const calls = allCalls(useResource<TrafficReport>("/v1/internal/ui/traffic?window=1m", ["traffic"]).data)
    .filter((call) => call.Destination === name)
    .map(totalRow);
  const [kind] = rows.map((row) => row.service.Kind);
  const perSecond = calls.reduce((sum, call) => sum + call.perSecond, 0);
  const failed = calls.reduce((sum, call) => sum + call.failed * call.perSecond, 0) / (perSecond || 1);
  return [
    kind ? kindTitle(kind) : undefined,
    rows.length > 0 && (
      <>
        <b>
          {rows.filter(isInService).length} of {rows.length}
        </b>{" "}
        {rows.length === 1 ? "instance" : "instances"} in service
      </>
    ),
    calls.length > 0 && (
      <>
        <b>{rate(perSecond)}</b> {calls.every(({ isTcp }) => isTcp) ? "connections" : "requests"}/s from{" "}
        {calls.some(({ source }) => source === CLIENTS) ? displayName(CLIENTS) : count(calls.length, "service")}
        {failed >= 0.01 && <b class="bad">, {percent(failed)} fail</b>}
      </>
    ),
  ];
}

/** Redirects instance URLs of older Consul UI versions, and intention URLs below a service. */
function MovedScreen({ parameters: { name = "", node = "", id = "", intention } }: ScreenProps) {
  const target =
    intention === undefined
      ? link`services/${name}/instances/${node}/${id}`
      : intention === "create"
        ? link`intentions/create?destination=${name}`
        : linkToPath(url`intentions/${intention}`);
  useEffect(() => void navigate(target, { replaces: true }), [target]);
  return <Loading />;
}

export const serviceScreens: ScreenDefinition[] = [
  { path: "services/:name/instances/:node/:id/:tab?", component: InstanceScreen },
  { path: "services/:name/intentions/:intention", component: MovedScreen },
  { path: "services/:name/:tab?", component: ServiceScreen },
  { path: "services/:name/:node/:id", component: MovedScreen },
];
