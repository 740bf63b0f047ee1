import { CodeBlock, Difference, prettyJson, ValueList } from "../../components/code";
import { DataTable, type TableColumn } from "../../components/data-table";
import { EmptyList, LoadedData } from "../../components/loaded-data";
import { Page, Section } from "../../components/page";
import { StatusMark } from "../../components/status";
import { Time } from "../../components/time";
import { duration } from "../../core/format";
import { url } from "../../core/paths";
import { useResource } from "../../core/resource";
import { link } from "../../core/router";
import { settings } from "../../core/settings";
import type { ObservedProxy, ProxyReport } from "../../data/observations";
import { RemedyText } from "../diagnostics/remedy";
import type { ScreenProps } from "../screen";
import { proxyFindings } from "./proxy-state";

/** Shows the state, problems, upstreams and configuration of a proxy. */
export function ProxyScreen({ parameters: { node = "", id = "" } }: ScreenProps) {
  const report = useResource<ProxyReport>("/v1/internal/ui/proxies", ["proxies"]);
  const proxy = report.data?.Proxies.find((proxy) => proxy.Node === node && proxy.ID === id);
  return (
    <Page
      title={id}
      parent={{ title: "Proxies", href: link`proxies` }}
      facts={[
        proxy && (
          <>
            proxy of <a href={link`services/${proxy.Service}`}>{proxy.Service}</a>
          </>
        ),
        <>
          on <a href={link`nodes/${node}`}>{node}</a>
        </>,
      ]}
    >
      <LoadedData of={report}>
        {() =>
          proxy ? (
            <ProxyParts proxy={proxy} />
          ) : (
            <EmptyList
              title={`${node} reports no such proxy`}
              text="Its service was deregistered, or the agent there has not reported yet."
            />
          )
        }
      </LoadedData>
    </Page>
  );
}

function ProxyParts({ proxy }: { proxy: ObservedProxy }) {
  return (
    <>
      <Section title="State">
        <ProxyState proxy={proxy} />
        <ValueList
          values={{
            "Accepts calls at": proxy.Listen,
            Configuration: `index ${proxy.AppliedIndex}`,
            "Certificate expires": !!proxy.LeafExpiresMillis && (
              <>
                <Time at={proxy.LeafExpiresMillis} />, in {duration(proxy.LeafExpiresMillis - Date.now())}
              </>
            ),
            "Serial number": proxy.LeafSerial && <code>{proxy.LeafSerial}</code>,
            "Run by": proxy.CarriedBy,
            Runs: proxy.Version && `weft ${proxy.Version}, for ${duration(proxy.UptimeSeconds * 1_000)}`,
          }}
        />
      </Section>
      <Section title="Upstreams">
        <UpstreamTable upstreams={proxy.Upstreams} />
      </Section>
      <Section title="Configuration">
        <ProxyConfiguration proxy={proxy} />
      </Section>
    </>
  );
}

function ProxyState({ proxy }: { proxy: ObservedProxy }) {
  const findings = proxyFindings(proxy);
  if (findings.length === 0) {
    return (
      <p class="summary">
        <StatusMark status="passing">
          {proxy.CarriedBy ? "Another program runs it." : "It has the latest configuration."}
        </StatusMark>
      </p>
    );
  }
  return (
    <ul class="proxy-findings">
      {findings.map((finding) => (
        <li key={finding.text}>
          <StatusMark status={finding.status}>{finding.text}</StatusMark>
          {(finding.remedy ?? finding.reason) && (
            <RemedyText text={finding.remedy ?? `weft explain ${finding.reason ?? ""} describes it`} />
          )}
        </li>
      ))}
    </ul>
  );
}

type ProxyUpstream = ObservedProxy["Upstreams"][number];

function UpstreamTable({ upstreams }: { upstreams: readonly ProxyUpstream[] }) {
  if (upstreams.length === 0) return <p class="soft">It calls no other service.</p>;
  const columns: TableColumn<ProxyUpstream>[] = [
    {
      id: "name",
      title: "Service",
      width: "24%",
      cell: ({ Name }) =>
        Name === "hidden" ? <span class="soft">hidden</span> : <a href={link`services/${Name}`}>{Name}</a>,
    },
    { id: "bind", title: "Local address", width: "24%", cell: ({ Bind }) => Bind },
    {
      id: "endpoints",
      title: "Instances",
      cell: ({ Name, Endpoints }) =>
        Endpoints.length > 0 || Name === "hidden" ? (
          Endpoints.join(", ")
        ) : (
          <StatusMark status="critical">none is healthy</StatusMark>
        ),
    },
  ];
  return (
    <DataTable
      caption="Upstreams"
      columns={columns}
      rows={upstreams}
      rowKey={({ Name, Bind }) => `${Name} ${Bind}`}
      sortParameter="upstreams"
      class="proxy-upstreams"
    />
  );
}

interface ProxyPlan {
  Config: unknown;
  Before: unknown;
}

/** Shows the configuration of a proxy. It is available only from the agent that runs the proxy. */
function ProxyConfiguration({ proxy }: { proxy: ObservedProxy }) {
  const isHere = proxy.Node.toLowerCase() === settings.node.toLowerCase() && proxy.CarriedBy === "";
  const plan = useResource<ProxyPlan>(isHere ? url`/v1/agent/connect/proxies/config/${proxy.ID}` : undefined, [
    "proxies",
  ]);
  if (proxy.CarriedBy) return <p class="soft">{proxy.CarriedBy} has it.</p>;
  if (!isHere) {
    return (
      <>
        <p>Only the agent on {proxy.Node} has it. Run this there:</p>
        <CodeBlock text={`weft proxy config ${proxy.ID} -diff`} label="Command" />
      </>
    );
  }
  return (
    <LoadedData of={plan}>
      {({ Config, Before }) => (
        <>
          {Before !== null && (
            <>
              <h3>Last change</h3>
              <Difference before={prettyJson(Before)} after={prettyJson(Config)} />
            </>
          )}
          <details class="proxy-configuration" open={Before === null}>
            <summary>All of it</summary>
            <CodeBlock text={prettyJson(Config)} label="Configuration" />
          </details>
        </>
      )}
    </LoadedData>
  );
}
