import { useState } from "preact/hooks";

import { CopyButton } from "../../components/code";
import { DataTable, type TableColumn } from "../../components/data-table";
import { ErrorMessage, LoadedData, MissingRightNote } from "../../components/loaded-data";
import { Page, Section } from "../../components/page";
import { StatusMark } from "../../components/status";
import { Time } from "../../components/time";
import { moment } from "../../core/format";
import { url } from "../../core/paths";
import { ask, notify } from "../../core/questions";
import { useResource } from "../../core/resource";
import { useMissingRight } from "../../core/rights";
import { useWrite } from "../../core/use-write";
import type { ProxyReport } from "../../data/observations";
import { GatewayCertificates } from "../gateway/certificate-list";
import type { ScreenDefinition } from "../screen";
import type { TrustedRoot, TrustedRoots } from "./leaf-certificates";
import { LeafSection } from "./leaf-section";
import { RotateDialog } from "./rotate-dialog";
import "./certificates.css";

/** Response of the CA operations, such as rotation. */
export interface CaReport {
  ActiveRootID: string;
  Report: string;
}

function CertificatesScreen() {
  // There is no change event for roots, so refresh them on leader and proxy events.
  const roots = useResource<TrustedRoots>("/v1/connect/ca/roots", ["leader", "proxies"], { atMostEveryMillis: 15_000 });
  const gateways =
    useResource<ProxyReport>("/v1/internal/ui/proxies", ["proxies"]).data?.Proxies.filter(
      (proxy) => proxy.Certificates?.length,
    ) ?? [];
  const [isRotating, setRotating] = useState(false);
  const missing = useMissingRight("operator:write");
  return (
    <Page
      title="Certificates"
      facts={[roots.data?.TrustDomain && <>trust domain {roots.data.TrustDomain}</>]}
      actions={
        roots.data &&
        (missing ? (
          <MissingRightNote missing={missing} />
        ) : (
          <button type="button" class="button" onClick={() => setRotating(true)}>
            Rotate the root…
          </button>
        ))
      }
    >
      <LoadedData of={roots} empty={{ title: "No root certificate yet", text: "The first leader creates one." }}>
        {(data) => (
          <>
            <Section title="Roots">
              <RootTable roots={data.Roots} onChanged={roots.reload} />
            </Section>
            {gateways.length > 0 && (
              <Section title="Gateways">
                <GatewayCertificates proxies={gateways} />
              </Section>
            )}
            <LeafSection roots={data} onChanged={roots.reload} />
          </>
        )}
      </LoadedData>
      {isRotating && <RotateDialog onClose={() => setRotating(false)} onRotated={roots.reload} />}
    </Page>
  );
}

/** Shortens a root id to its first four bytes, which are enough to distinguish roots. */
const shortId = (id: string) => id.split(":").slice(0, 4).join(":");

function RootTable({ roots, onChanged }: { roots: readonly TrustedRoot[]; onChanged: () => void }) {
  const write = useWrite<CaReport>();
  const missing = useMissingRight("operator:write");
  const retire = async (root: TrustedRoot) => {
    const isSure = await ask({
      title: `Stop trusting the root ${shortId(root.ID)}?`,
      text: "Certificates of this root and of all older ones are refused from then on. Connections fail until their agents have new ones, which takes up to 5 minutes after a rotation. Do this only if the key was stolen. Otherwise the root is removed automatically.",
      yes: "Stop trusting",
      isDangerous: true,
    });
    if (!isSure || !(await write.run("PUT", url`/v1/operator/ca/retire/${root.ID}`)).ok) return;
    notify(`The root ${shortId(root.ID)} is no longer trusted.`);
    onChanged();
  };
  const columns: TableColumn<TrustedRoot>[] = [
    {
      id: "root",
      title: "Root",
      width: "34%",
      cell: (root) => (
        <>
          {root.Name} <code title={root.ID}>{shortId(root.ID)}</code> <CopyButton text={root.ID} label="Copy id" />
        </>
      ),
    },
    {
      id: "state",
      title: "State",
      cell: (root) => (
        <StatusMark status={root.Active ? "passing" : "unknown"}>
          {root.Active ? "signs new certificates" : `trusted, replaced ${moment(Date.parse(root.RotatedOutAt ?? ""))}`}
        </StatusMark>
      ),
    },
    {
      id: "until",
      title: "Valid until",
      width: "120px",
      from: "medium",
      cell: (root) => <Time at={Date.parse(root.NotAfter)} />,
    },
    {
      id: "action",
      title: <span class="hidden">Action</span>,
      width: "112px",
      cell: (root) =>
        !root.Active &&
        !missing && (
          <button type="button" class="plain" disabled={write.isBusy} onClick={() => void retire(root)}>
            End trust…
          </button>
        ),
    },
  ];
  const shown = [...roots].sort(
    (a, b) => Number(b.Active) - Number(a.Active) || Date.parse(b.NotBefore) - Date.parse(a.NotBefore),
  );
  return (
    <>
      <DataTable
        caption="Root certificates"
        columns={columns}
        rows={shown}
        rowKey={(root) => root.ID}
        sortParameter="roots"
        class="certificate-roots"
      />
      {write.error && <ErrorMessage error={write.error} onLook={onChanged} />}
    </>
  );
}

export const certificateScreens: ScreenDefinition[] = [{ path: "certificates", component: CertificatesScreen }];
