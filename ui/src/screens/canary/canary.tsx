import { ValueList } from "../../components/code";
import { DataTable, type TableColumn } from "../../components/data-table";
import { ErrorMessage, LoadedData, MissingRightNote } from "../../components/loaded-data";
import { Section } from "../../components/page";
import { StatusMark } from "../../components/status";
import { Time } from "../../components/time";
import { count, duration, latency, percent } from "../../core/format";
import { url } from "../../core/paths";
import { ask, notify } from "../../core/questions";
import { useResource } from "../../core/resource";
import { useMissingRight } from "../../core/rights";
import { link } from "../../core/router";
import { useWrite } from "../../core/use-write";
import { parseDuration } from "../certificates/leaf-certificates";
import {
  canaryMark,
  canaryText,
  isActive,
  waitText,
  type CanaryCounts,
  type CanaryFigures,
  type CanaryStatus,
} from "./canary-status";
import "./canary.css";

/** Fetches all canaries that the token may read, including finished ones. */
export const useCanaries = () =>
  useResource<CanaryStatus[]>("/v1/canaries", ["config"], { atMostEveryMillis: 2_000 }).data ?? [];

/** Shows a banner if the traffic split of this service is controlled by a canary, or was left by a finished canary. */
export function CanaryNotice({ service }: { service: string }) {
  const canary = useCanaries().find(({ Service }) => Service === service);
  if (!canary) return null;
  return (
    <p class="banner quiet canary-notice">
      <span>
        <a href={link`services/${service}/canary`}>
          {isActive(canary) ? "A canary sets these shares" : "The last canary"}
        </a>
        . {canaryText(canary)}.
      </span>
    </p>
  );
}

/** Shows the status and steps of a service's canary, and a button to abort it. */
export function CanaryDetails({ service }: { service: string }) {
  const status = useResource<CanaryStatus>(url`/v1/canary/status/${service}`, ["config", "traffic"]);
  return (
    <LoadedData
      of={status}
      empty={{
        title: `${service} has no canary`,
        text: "A canary gives a new version a rising share of the requests.",
        command: `weft canary start ${service} -to=v2`,
      }}
    >
      {(canary) => (
        <>
          <div class="canary-verdict">
            <p class="summary" role="status">
              <StatusMark status={canaryMark(canary)}>{canaryText(canary)}</StatusMark>
            </p>
            {waitText(canary) && <p class="soft">{waitText(canary)}</p>}
            {isActive(canary) && <AbortButton canary={canary} onChanged={status.reload} />}
          </div>
          <StepTable canary={canary} />
          <Section title="Limits and times" class="canary-limits">
            <ValueList
              values={{
                Errors: `at most ${canary.MaxErrors} %`,
                "99th percentile": canary.MaxLatency
                  ? `at most ${canary.MaxLatency}`
                  : `compared with ${canary.Baseline}`,
                "Each step": `${duration(parseDuration(canary.Every))}, and at least ${count(canary.MinRequests, "request")}`,
                Started: canary.StartedAt && <Time at={Date.parse(canary.StartedAt)} />,
                Ended: canary.EndedAt && <Time at={Date.parse(canary.EndedAt)} />,
              }}
            />
          </Section>
        </>
      )}
    </LoadedData>
  );
}

function AbortButton({
  canary: { Service, Version, Baseline },
  onChanged,
}: {
  canary: CanaryStatus;
  onChanged: () => void;
}) {
  const write = useWrite<CanaryStatus>();
  const missing = useMissingRight("service:write", Service);
  const abort = async () => {
    const isSure = await ask({
      title: `Abort the canary of ${Service}?`,
      text: `All requests return to ${Baseline}, and ${Version} gets none. You can start another canary later.`,
      yes: "Abort",
      isDangerous: true,
    });
    if (!isSure || !(await write.run("PUT", url`/v1/canary/abort/${Service}`)).ok) return;
    notify(`The canary of ${Service} is aborted.`);
    onChanged();
  };
  return (
    <>
      <p class="buttons">
        {missing ? (
          <MissingRightNote missing={missing} />
        ) : (
          <button type="button" class="button danger" disabled={write.isBusy} onClick={() => void abort()}>
            Abort…
          </button>
        )}
      </p>
      {write.error && <ErrorMessage error={write.error} onLook={onChanged} />}
    </>
  );
}

interface StepRow {
  step: number;
  share: number;
  outcome: string;
  counts: CanaryCounts | undefined;
}

function StepTable({ canary }: { canary: CanaryStatus }) {
  const rows = canary.Steps.map((share, index): StepRow => {
    const passed = canary.Checks.find((check) => check.Share === share);
    const step = index + 1;
    if (step === canary.Step) return { step, share, outcome: canary.State, counts: canary.Current ?? passed };
    return {
      step,
      share,
      outcome: step > canary.Step ? (isActive(canary) ? "to come" : "not reached") : passed ? "passed" : "promoted",
      counts: passed,
    };
  });
  const columns: TableColumn<StepRow>[] = [
    {
      id: "step",
      title: "Steps",
      width: "24%",
      cell: ({ step, share, outcome }) => (
        <>
          {share} % {step === canary.Step ? <b>{outcome}</b> : <span class="soft">{outcome}</span>}
        </>
      ),
    },
    { id: "new", title: canary.Version, cell: ({ counts }) => <Figures of={counts?.New} /> },
    { id: "present", title: canary.Baseline, cell: ({ counts }) => <Figures of={counts?.Present} /> },
  ];
  return <DataTable caption="Steps of the canary" columns={columns} rows={rows} rowKey={({ step }) => String(step)} />;
}

function Figures({ of: figures }: { of: CanaryFigures | undefined }) {
  if (!figures) return <>–</>;
  const { Requests, Errors, P99Millis } = figures;
  if (Requests === 0) return <>no requests counted</>;
  return (
    <span class="canary-figures">
      <span>{count(Requests, "request")},</span> <span>{percent(Errors / Requests)} errors,</span>{" "}
      <span>p99 {latency(P99Millis)}</span>
    </span>
  );
}
