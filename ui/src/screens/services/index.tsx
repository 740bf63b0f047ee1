import { useMemo } from "preact/hooks";

import { LoadedData } from "../../components/loaded-data";
import { Page } from "../../components/page";
import { count } from "../../core/format";
import { useResource } from "../../core/resource";
import { serviceStatus, type ServiceSummary } from "../../data/catalog";
import type { ScreenDefinition } from "../screen";
import { ServiceTable } from "./service-table";

function ServicesScreen() {
  const services = useResource<ServiceSummary[]>("/v1/internal/ui/services", ["services", "checks", "config"], {
    atMostEveryMillis: 3_000,
  });
  // Omit sidecar proxies. They are shown on the page of their service.
  const rows = useMemo(() => services.data?.filter((service) => service.Kind !== "connect-proxy"), [services.data]);
  const troubled = rows?.filter((service) => serviceStatus(service) !== "passing").length ?? 0;
  return (
    <Page
      title="Services"
      facts={rows && [count(rows.length, "service"), troubled > 0 && `${troubled} with failing checks`]}
    >
      <LoadedData
        of={{ ...services, data: rows }}
        empty={{
          title: "No services yet",
          text: "A service appears here once an agent has registered it.",
          command: "weft services register web.json",
        }}
      >
        {(rows) => <ServiceTable rows={rows} />}
      </LoadedData>
    </Page>
  );
}

export const serviceListScreens: ScreenDefinition[] = [{ path: "services", component: ServicesScreen }];
