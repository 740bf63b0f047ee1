import { Difference } from "../../components/code";
import { Icon } from "../../components/icon";
import { ErrorMessage } from "../../components/loaded-data";
import { count, duration, names, short } from "../../core/format";
import { reachableRoutes } from "../service/routes";
import type { CallDecision, ChainRoute, ConfigPlan, PlannedChange } from "./config-plan";
import { problemText } from "./config-entry";

interface PlanViewProps {
  planned: PlannedChange;
  /** Entry name, such as `service-defaults web`. It is stripped from the start of warnings. */
  subject: string;
  /** Whether the text equals the stored entry. */
  isUnchanged?: boolean;
  /** Text to show if the plan has no changes, for settings that plans do not describe. */
  emptyText?: string;
}

/** Shows the routes and calls that a change affects, or the reason why the agent would reject it. */
export function PlanView({ planned: { plan, error, isOutdated }, subject, isUnchanged, emptyText }: PlanViewProps) {
  if (error)
    return error.reason.startsWith("config.") ? (
      <p class="bad">The agent would refuse this: {error.text}</p>
    ) : (
      <ErrorMessage error={error} />
    );
  if (!plan) return <p class="soft">…</p>;
  const problems = <ProblemList problems={plan.Warnings.map((warning) => problemText(warning, subject))} />;
  if (isUnchanged) {
    return (
      <div class="config-plan">
        {problems}
        <p class="soft">Nothing yet. Edit it to see the effect.</p>
      </div>
    );
  }
  return (
    <div class="config-plan" aria-busy={isOutdated}>
      {problems}
      {plan.Routes.length + plan.Decisions.length === 0 && (
        <p class="soft">{emptyText ?? "No routes or intention decisions would change."}</p>
      )}
      {plan.Decisions.length > 0 && <DecisionList decisions={plan.Decisions} />}
      {plan.Routes.map(({ Service, Callers, Before, After }) => (
        <section key={Service} aria-label={`Routes of ${Service}`}>
          <h3>
            Requests for {Service}
            {Callers.length > 0 && <span class="soft">, called by {names(Callers, 6)}</span>}
          </h3>
          <Difference before={routeText(Before)} after={routeText(After)} />
        </section>
      ))}
    </div>
  );
}

export function ProblemList({ problems }: { problems: readonly string[] }) {
  return problems.length === 0 ? null : (
    <ul class="config-problems">
      {problems.map((problem) => (
        <li key={problem}>
          <Icon kind="warning" />
          <span>{problem}</span>
        </li>
      ))}
    </ul>
  );
}

const DECISIONS: Record<CallDecision, string> = {
  allow: "allowed",
  deny: "refused",
  permissions: "depends on the request",
};
/** Maximum number of decisions to list. The rest are shown as a count. */
const DECISIONS_MAX = 12;

function DecisionList({ decisions }: { decisions: ConfigPlan["Decisions"] }) {
  const more = decisions.length - DECISIONS_MAX;
  return (
    <ul class="config-decisions" aria-label="Calls whose decision would change">
      {decisions.slice(0, DECISIONS_MAX).map(({ Source, Destination, Before, After, RequestsPerMinute }) => (
        <li key={`${Source} ${Destination}`}>
          <b>
            {Source} → {Destination}
          </b>
          <span class="soft">
            {RequestsPerMinute > 0 ? `${short(RequestsPerMinute)} a minute` : "no calls at present"}
          </span>
          <span class="config-decided">
            {DECISIONS[Before]} → <b class={After === "deny" ? "bad" : ""}>{DECISIONS[After]}</b>
          </span>
        </li>
      ))}
      {more > 0 && <li class="soft">and {count(more, "more call")}</li>}
    </ul>
  );
}

/** Formats routes as lines of text so that two versions can be diffed. */
export function routeText(routes: readonly ChainRoute[]): string {
  const lines = reachableRoutes(routes).flatMap(({ Matches, TimeoutMillis, Shares }) => [
    Matches + (TimeoutMillis > 0 ? `, timeout ${duration(TimeoutMillis)}` : ""),
    ...Shares.map(({ Percent, Service, Subset, Instances, Failover }) => {
      const target = `${Service}${Subset && ` ${Subset}`}`;
      const instances = Instances.length > 0 ? names(Instances) : "no instance";
      return `  ${Percent} % ${target}: ${instances}${Failover.length > 0 ? `, else ${names(Failover)}` : ""}`;
    }),
  ]);
  return lines.join("\n");
}
