import { useState } from "preact/hooks";

import { FilterBar, useFilter } from "../../components/field";
import { EmptyList, LoadedData } from "../../components/loaded-data";
import { Page } from "../../components/page";
import { count, moment } from "../../core/format";
import { withQuery } from "../../core/paths";
import { useResource } from "../../core/resource";
import { useParameter } from "../../core/router";
import { callTitle } from "../../data/call-names";
import type { RefusalReport, RefusedRequest } from "../../data/observations";
import type { ScreenDefinition } from "../screen";
import { GroupTable } from "./group-table";
import { OnlyButton } from "./only-button";
import { RequestPanel } from "./request-panel";
import { RequestTable } from "./request-table";
import { groupKey, groupRequests, kindOf, type RequestKind } from "./requests";
import "./refusals.css";

function RefusalsScreen() {
  const [service, setService] = useParameter("service");
  const [reason, setReason] = useParameter("reason");
  const report = useResource<RefusalReport>(withQuery("/v1/internal/ui/refusals", { service, reason }), ["refusals"], {
    keepsPrevious: true,
  });
  const rows = report.data?.Refusals ?? [];
  const oldest = rows.at(-1);
  const number = (kind: RequestKind) => rows.filter((row) => kindOf(row) === kind).length;
  const isFiltered = service !== "" || reason !== "";
  return (
    <Page title="Refusals" facts={oldest && [`${count(rows.length, "request")} since ${moment(oldest.AtMillis)}`]}>
      <LoadedData of={report}>
        {() => (
          <>
            {(oldest !== undefined || isFiltered) && (
              <FilterBar
                label="Filter by service, reason or path"
                statuses={{
                  refused: number("refused"),
                  failed: number("failed"),
                  audited: number("audited"),
                  denied: number("denied"),
                }}
              >
                {service && <OnlyButton value={service} onRemove={() => setService("")} />}
                {reason && <OnlyButton value={reason} onRemove={() => setReason("")} />}
              </FilterBar>
            )}
            {oldest ? (
              <RefusalLists rows={rows} />
            ) : (
              <EmptyList {...(isFiltered ? NOTHING_FOUND : NO_REFUSALS)} info={report.info} />
            )}
          </>
        )}
      </LoadedData>
    </Page>
  );
}

const NOTHING_FOUND = {
  title: "No matching refusals",
  text: "Proxies keep only the latest refusals. Remove the filter to see all.",
};
const NO_REFUSALS = {
  title: "No refusals",
  text: "Requests that a proxy refuses, or that fail, appear here with the reason and the rule that decided. This shows what would happen to a call:",
  command: "weft explain call web db",
};

/** Shows the table of causes and, below it, either all requests or those of the selected cause. */
function RefusalLists({ rows }: { rows: readonly RefusedRequest[] }) {
  const [group, setGroup] = useParameter("cause");
  const [opened, setOpened] = useState<RefusedRequest>();
  const filtered = useFilter(
    rows,
    (row) =>
      `${row.Source} ${row.Destination} ${row.Reason} ${row.Cause ?? ""} ${row.Method} ${row.Path} ${row.Status} ${row.RequestID}`,
    kindOf,
  );
  const groups = groupRequests(filtered);
  const chosen = groups.find(({ key }) => key === group);
  const shown = chosen ? filtered.filter((row) => groupKey(row) === group) : filtered;
  return (
    <>
      <GroupTable groups={groups} chosen={group} onChoose={(key) => setGroup(key === group ? "" : key)} />
      <RequestTable
        rows={shown}
        call={chosen && callTitle(chosen.latest.Source, chosen.latest.Destination)}
        onOpen={setOpened}
      />
      {opened && <RequestPanel request={opened} onClose={() => setOpened(undefined)} />}
    </>
  );
}

export const refusalScreens: ScreenDefinition[] = [{ path: "refusals", component: RefusalsScreen }];
