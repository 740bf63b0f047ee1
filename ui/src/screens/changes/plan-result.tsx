import { useEffect, useState } from "preact/hooks";

import { ErrorMessage } from "../../components/loaded-data";
import type { ApiResult } from "../../core/api";
import { count, names, percent, rate } from "../../core/format";

interface PlannedRoute {
  Matches: string;
  Shares: readonly { Percent: number; Service: string; Subset: string }[];
}

/** Response of a dry run, which describes the effect of a write on services and their callers. */
export interface ConfigPlan {
  Warnings: readonly string[];
  Routes: readonly {
    Service: string;
    Callers: readonly string[];
    Before: readonly PlannedRoute[];
    After: readonly PlannedRoute[];
  }[];
  Decisions: readonly {
    Source: string;
    Destination: string;
    Before: string;
    After: string;
    RequestsPerMinute: number;
  }[];
}

const WORDS: Readonly<Record<string, string>> = { allow: "allowed", deny: "refused" };

/** Performs a dry run once, when the component mounts. Returns `undefined` until the result arrives. */
export function useDryRun(
  send: (signal: AbortSignal) => Promise<ApiResult<ConfigPlan>>,
): ApiResult<ConfigPlan> | undefined {
  const [plan, setPlan] = useState<ApiResult<ConfigPlan>>();
  useEffect(() => {
    const controller = new AbortController();
    void send(controller.signal).then((result) => !controller.signal.aborted && setPlan(result));
    return () => controller.abort();
  }, []);
  return plan;
}

/** Shows the result of a dry run below a heading. */
export function PlanPreview({ plan }: { plan: ApiResult<ConfigPlan> | undefined }) {
  return (
    <>
      <h3>What would change</h3>
      {plan === undefined ? (
        <p class="soft">Checking…</p>
      ) : plan.ok ? (
        <PlanResult plan={plan.data} />
      ) : (
        <ErrorMessage error={plan.error} />
      )}
    </>
  );
}

/** Shows the effects of a planned write as a list of sentences. */
function PlanResult({ plan: { Warnings, Routes, Decisions } }: { plan: ConfigPlan }) {
  if (Warnings.length + Routes.length + Decisions.length === 0)
    return <p class="soft">No routes or intention decisions would change.</p>;
  return (
    <ul class="change-plan">
      {Decisions.map(({ Source, Destination, After, RequestsPerMinute }) => (
        <li key={`${Source} ${Destination}`} class={After === "deny" ? "bad" : ""}>
          Calls from {Source} to {Destination} would be {WORDS[After] ?? After}: {rate(RequestsPerMinute)} a minute
        </li>
      ))}
      {Routes.map(({ Service, Callers, Before, After }) => (
        <li key={Service}>
          Requests to {Service} would go {routesText(After)}, now {routesText(Before)}.{" "}
          {Callers.length > 0 && `${count(Callers.length, "service calls", "services call")} it: ${names(Callers)}.`}
        </li>
      ))}
      {Warnings.map((warning) => (
        <li key={warning} class="odd">
          {warning}
        </li>
      ))}
    </ul>
  );
}

function routesText(routes: readonly PlannedRoute[]): string {
  const shares = ({ Shares }: PlannedRoute) =>
    Shares.map(({ Percent, Service, Subset }) => `${percent(Percent / 100)} to ${Subset || Service}`).join(", ");
  return routes.length === 1
    ? routes.map(shares).join("")
    : names(routes.map((route) => `${route.Matches}: ${shares(route)}`));
}
