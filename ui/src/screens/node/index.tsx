import type { ComponentChildren } from "preact";
import { useMemo } from "preact/hooks";

import { ValueList } from "../../components/code";
import { LoadedData } from "../../components/loaded-data";
import { Page, Section } from "../../components/page";
import { StatusMark } from "../../components/status";
import { Tabs } from "../../components/tabs";
import { url } from "../../core/paths";
import { useResource } from "../../core/resource";
import { link } from "../../core/router";
import type { NodeSummary } from "../../data/catalog";
import type { ProxyReport } from "../../data/observations";
import type { ScreenDefinition, ScreenProps } from "../screen";
import { useCheckHistory } from "../service/check-history";
import { CheckList } from "../service/check-list";
import { instanceRows } from "../service/health";
import { InstanceTable } from "../service/instance-table";
import { MaintenanceButton } from "../service/maintenance";
import { agentVersion, memberState, type PoolMember } from "./member";
import { NodeSessions } from "./node-sessions";
import { RemoveNodeButton } from "./remove-node";
import { RoundTripTable } from "./round-trip-table";
import "./node.css";

interface NodeTab {
  path: string;
  title: string;
  count?: number;
  content: () => ComponentChildren;
}

function NodeScreen({ parameters: { name = "", tab } }: ScreenProps) {
  const node = useResource<NodeSummary>(url`/v1/internal/ui/node/${name}`, ["nodes", "services", "checks"], {
    atMostEveryMillis: 1_000,
  });
  // Also refresh on the `traffic` topic, which fires every 5 seconds, to catch short-lived gossip suspicions.
  const members = useResource<PoolMember[]>(url`/v1/agent/members?why&filter=${`Name == ${JSON.stringify(name)}`}`, [
    "nodes",
    "traffic",
  ]);
  const member = members.data?.[0];
  const hasCheck = (id: string) => node.data?.Checks.some((check) => check.CheckID === id) ?? false;
  const state = members.data && memberState(member, hasCheck("serfHealth"));
  return (
    <Page
      title={name}
      parent={{ title: "Nodes", href: link`nodes` }}
      facts={
        node.data && [
          state && <StatusMark status={state.status}>{state.text}</StatusMark>,
          node.data.Address,
          member?.Tags.role === "consul" && "server",
          member && `weft ${agentVersion(member)}`,
        ]
      }
      actions={
        node.data &&
        state && (
          <>
            {state.isGone ? (
              <RemoveNodeButton node={node.data} hasAgent={member !== undefined} />
            ) : (
              <MaintenanceButton
                subject={name}
                node={name}
                path="/v1/agent/maintenance"
                right="node:write"
                rightName={name}
                command=""
                isOn={hasCheck("_node_maintenance")}
                onDone={node.reload}
              />
            )}
          </>
        )
      }
    >
      <LoadedData
        of={node}
        empty={{ title: `There is no node ${name}`, text: "It has left, or was removed. See the list of nodes." }}
      >
        {(data) => <NodeParts node={data} member={member} tab={tab} />}
      </LoadedData>
    </Page>
  );
}

function NodeParts({
  node,
  member,
  tab,
}: {
  node: NodeSummary;
  member: PoolMember | undefined;
  tab: string | undefined;
}) {
  const { Node, Checks } = node;
  const history = useCheckHistory(Node);
  const proxies = useResource<ProxyReport>("/v1/internal/ui/proxies", ["proxies"]).data?.Proxies;
  const instances = useMemo(() => instancesOf(node, proxies ?? []), [node, proxies]);
  // Skip alias checks, which only mirror the status of an instance.
  const checks = Checks.filter((check) => check.Type !== "alias");
  const tabs: NodeTab[] = [
    {
      path: "health-checks",
      title: "Health checks",
      count: checks.length,
      content: () => <CheckList checks={checks} history={history} />,
    },
    {
      path: "service-instances",
      title: "Service instances",
      count: instances.length,
      content: () => <InstanceTable of={Node} rows={instances} />,
    },
    { path: "round-trip-time", title: "Round-trip time", content: () => <RoundTripTable node={Node} /> },
    { path: "lock-sessions", title: "Lock sessions", content: () => <NodeSessions node={Node} /> },
    { path: "metadata", title: "Metadata", content: () => <NodeMetadata node={node} member={member} /> },
  ];
  const shown = tabs.find(({ path }) => path === tab) ?? tabs[0];
  return (
    <>
      <Tabs
        label={`Parts of ${Node}`}
        tabs={tabs.map(({ title, path, count }) => ({
          title,
          href: link`nodes/${Node}/${path}`,
          ...(count !== undefined && { count }),
        }))}
      />
      {shown?.content()}
    </>
  );
}

function instancesOf({ Node, Address, Meta, Services, Checks }: NodeSummary, proxies: ProxyReport["Proxies"]) {
  const health = Services.map((service) => ({
    Node: { Node, Address, Meta },
    Service: service,
    Checks: Checks.filter((check) => check.ServiceID === "" || check.ServiceID === service.ID),
  }));
  const isSidecar = ({ Service }: (typeof health)[number]) => Service.Kind === "connect-proxy";
  return instanceRows(
    health.filter((row) => !isSidecar(row)),
    health.filter(isSidecar),
    proxies,
  );
}

function NodeMetadata({
  node: { ID, TaggedAddresses, Meta },
  member,
}: {
  node: NodeSummary;
  member: PoolMember | undefined;
}) {
  const isEmpty = Object.keys(Meta).length === 0;
  return (
    <>
      <Section title="Metadata">
        {isEmpty ? (
          <p class="soft">No metadata. The agent’s setting node_meta adds it.</p>
        ) : (
          <ValueList values={Meta} />
        )}
      </Section>
      <Section title="Addresses">
        <ValueList values={TaggedAddresses} />
      </Section>
      <Section title="Agent">
        <ValueList values={{ "Node ID": ID, Build: member?.Tags.build }} />
      </Section>
    </>
  );
}

export const nodeScreens: ScreenDefinition[] = [{ path: "nodes/:name/:tab?", component: NodeScreen }];
