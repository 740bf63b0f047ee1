import { useEffect, useMemo } from "preact/hooks";

import { EmptyList, LoadedData } from "../../components/loaded-data";
import { Page } from "../../components/page";
import { count } from "../../core/format";
import { useResource } from "../../core/resource";
import { link, namespace, useParameter } from "../../core/router";
import { covers, keyIn } from "../../core/service-name";
import type { ServiceSummary } from "../../data/catalog";
import type { TrafficReport } from "../../data/observations";
import type { ConfigEntry } from "../config/config-entry";
import type { ScreenDefinition } from "../screen";
import { AuditMode } from "./audit-mode";
import { callsByIntention, isAudited } from "./intention";
import { IntentionScreen } from "./intention-screen";
import { IntentionTable } from "./intention-table";
import { SuggestedIntentions } from "./suggestions";
import { useDefaultPolicy, useIntentions } from "./use-intentions";
import { WhoDecides } from "./who-decides";
import "./intentions.css";

function IntentionsScreen() {
  const all = useIntentions();
  const isListed = (key: string) => covers(keyIn(namespace.value, "*"), key) || key === "*/*";
  const intentions = { ...all, data: all.data?.filter((row) => isListed(row.DestinationName)) };
  const defaults = useDefaultPolicy().data?.Allowed;
  const mesh = useResource<ConfigEntry>("/v1/config/mesh/mesh", ["config"]);
  const entries = useResource<ConfigEntry[]>("/v1/config/service-intentions", ["config"]);
  const traffic = useResource<TrafficReport>("/v1/internal/ui/traffic?window=15m", ["traffic"], {
    atMostEveryMillis: 15_000,
  });
  const rows = intentions.data;
  const services = useResource<ServiceSummary[]>("/v1/internal/ui/services", ["services"], {
    atMostEveryMillis: 15_000,
  }).data;
  const calls = useMemo(() => {
    const meshGateways = services?.filter(({ Kind }) => Kind === "mesh-gateway").map(({ Name }) => Name);
    return callsByIntention(all.data ?? [], traffic.data, meshGateways);
  }, [all.data, traffic.data, services]);
  const audited = (entries.data ?? []).filter(isAudited);
  const isMeshAudited = isAudited(mesh.data);
  const isInAudit = (destination: string) =>
    isMeshAudited || audited.some((entry) => entry.Name.toLowerCase() === destination.toLowerCase());
  useConsulFilter();
  return (
    <Page
      title="Intentions"
      facts={
        rows && [
          count(rows.length, "intention"),
          defaults !== undefined && `${defaults ? "allow" : "deny"} by default`,
          isMeshAudited && <span class="odd">audit mode: nothing is denied</span>,
        ]
      }
      actions={
        <a class="button" href={link`intentions/create`}>
          New intention
        </a>
      }
    >
      <div class="intentions">
        <div>
          <WhoDecides rows={all.data ?? []} isAudited={isInAudit} />
          <LoadedData of={intentions}>
            {(rows) => (
              <>
                <IntentionTable rows={rows} calls={calls} isAllowedByDefault={defaults} isAudited={isInAudit} />
                {rows.length === 0 && (
                  <EmptyList
                    title="No intentions yet"
                    text="They allow or deny calls between services."
                    command="weft intention create web db"
                    info={intentions.info}
                  />
                )}
              </>
            )}
          </LoadedData>
          {/* Shows a notice if the metrics of some nodes are missing. */}
          {traffic.data && <LoadedData of={traffic}>{() => null}</LoadedData>}
        </div>
        <div>
          <SuggestedIntentions rows={rows ?? []} isAllowedByDefault={defaults} />
          <AuditMode mesh={mesh} entries={audited} rows={rows ?? []} traffic={traffic.data} />
        </div>
      </div>
    </Page>
  );
}

/** Converts the filter in Consul UI URLs, such as `?access=allow,app-aware`, to the `status` parameter. */
function useConsulFilter(): void {
  const [access, setAccess] = useParameter("access");
  const [, setStatus] = useParameter("status");
  useEffect(() => {
    if (access === "") return;
    setStatus(access.replace("app-aware", "by request"));
    setAccess("");
  }, [access]);
}

export const intentionScreens: ScreenDefinition[] = [
  { path: "intentions", component: IntentionsScreen },
  { path: "intentions/:id", component: IntentionScreen },
];
