import { CodeBlock } from "../../components/code";
import { LoadedData } from "../../components/loaded-data";
import { Page, Section } from "../../components/page";
import { count, duration, names } from "../../core/format";
import { url } from "../../core/paths";
import { useResource } from "../../core/resource";
import { link } from "../../core/router";
import { CanaryNotice } from "../canary/canary";
import type { ScreenProps } from "../screen";
import { reachableRoutes } from "../service/routes";
import { ENTRY_KINDS, entryText, type ConfigEntry } from "./config-entry";
import type { ChainRoute, RouteShare } from "./config-plan";
import { ProblemList } from "./plan-view";

/** Response of `/v1/internal/ui/chain/NAME`. */
interface DiscoveryChain {
  Service: string;
  Protocol: string;
  Routes: readonly ChainRoute[];
  Problems: readonly { Reason: string; Detail: string }[];
}

/** Entry kinds in the order in which they apply to a request. */
const KINDS = ["service-router", "service-splitter", "service-resolver"];

/** Shows the routes of a service and the config entries that define them. */
export function RoutingScreen({ parameters: { name = "" } }: ScreenProps) {
  const chain = useResource<DiscoveryChain>(url`/v1/internal/ui/chain/${name}`, ["config", "services", "checks"], {
    atMostEveryMillis: 2_000,
  });
  const facts = [
    <a href={link`services/${name}`}>Service {name}</a>,
    chain.data && (
      <a href={link`config/service-defaults/${name}`}>
        protocol <b>{chain.data.Protocol}</b>
      </a>
    ),
  ];
  return (
    <Page title={`Routing of ${name}`} parent={{ title: "Config entries", href: link`config` }} facts={facts}>
      <CanaryNotice service={name} />
      <Section title="Where requests go">
        <LoadedData of={chain}>
          {({ Routes, Problems }) => (
            <>
              <ProblemList problems={Problems.map((problem) => problem.Detail)} />
              <RouteList routes={Routes} />
            </>
          )}
        </LoadedData>
      </Section>
      <div class="config-parts">
        {KINDS.map((kind) => (
          <RoutingPart key={kind} kind={kind} name={name} />
        ))}
      </div>
    </Page>
  );
}

/** Lists routes in evaluation order. The first matching route applies. */
export function RouteList({ routes }: { routes: readonly ChainRoute[] }) {
  return (
    <ol class="config-routes">
      {reachableRoutes(routes).map((route, index) => (
        <li key={index}>
          <h3>
            {route.Matches}
            {route.TimeoutMillis > 0 && <span class="soft">, timeout {duration(route.TimeoutMillis)}</span>}
          </h3>
          <ul>
            {route.Shares.map((share, position) => (
              <RouteShareRow key={position} share={share} />
            ))}
          </ul>
        </li>
      ))}
    </ol>
  );
}

function RouteShareRow({ share: { Percent, Service, Subset, Instances, Failover } }: { share: RouteShare }) {
  return (
    <li>
      <span class="number">{Percent} %</span>
      <span class="config-share" aria-hidden="true">
        <span style={{ width: `${Percent}%` }} />
      </span>
      <span>
        <a href={link`services/${Service}`}>
          {Service} <b>{Subset}</b>
        </a>
        <span class={Instances.length === 0 ? "bad" : "soft"} title={Instances.join(", ")}>
          {" "}
          {Instances.length === 0 ? "no instance" : count(Instances.length, "instance")}
        </span>
        {Failover.length > 0 && <span class="soft">, else {names(Failover)}</span>}
      </span>
    </li>
  );
}

function RoutingPart({ kind, name }: { kind: string; name: string }) {
  const entry = useResource<ConfigEntry>(url`/v1/config/${kind}/${name}`, ["config"]);
  const isMissing = entry.error?.kind === "not-found";
  return (
    <Section title={kind} aside={<a href={link`config/${kind}/${name}`}>{isMissing ? "Create…" : "Edit…"}</a>}>
      {isMissing ? (
        <p class="soft">{ENTRY_KINDS[kind]?.does}: none.</p>
      ) : (
        <LoadedData of={entry}>{(data) => <CodeBlock text={entryText(data)} label={`${kind} as JSON`} />}</LoadedData>
      )}
    </Section>
  );
}
