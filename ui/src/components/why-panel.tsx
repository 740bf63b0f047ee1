import { signal } from "@preact/signals";
import { useState } from "preact/hooks";

import { sentence } from "../core/format";
import { url } from "../core/paths";
import { useResource } from "../core/resource";
import { link } from "../core/router";
import { CommandBlock } from "./code";
import { Dialog } from "./dialog";
import { Icon, type IconKind } from "./icon";
import { LoadedData } from "./loaded-data";
import { StatusMark } from "./status";

/** One step of an explanation, such as the intention. */
interface ExplainStep {
  ID: string;
  Title: string;
  /** `ok`, `warning`, `failed`, `skipped` or `unknown`. */
  Verdict: string;
  Text: string;
  Reason: string;
  Remedy: string;
  Entry?: { Kind: string; Name: string; Index: number };
}

/** Answer of `/v1/agent/explain/…`. */
export interface Explanation {
  Question: string;
  /** `works`, `degraded`, `fails` or `unknown`. */
  Verdict: string;
  Summary: string;
  /** ID of the step that is the cause; empty: none. */
  Cause: string;
  Remedy: string;
  Steps: readonly ExplainStep[];
}

/** Path of the explanation that is shown. */
const question = signal<string | undefined>(undefined);

export interface ExplainedCall {
  source: string;
  destination: string;
  method?: string;
  path?: string;
}

/** Opens the panel "Why?" for a call between two services. */
export function explainCall({ source, destination, method = "", path = "" }: ExplainedCall): void {
  question.value = url`/v1/agent/explain/call?source=${source}&destination=${destination}&method=${method}&path=${path}`;
}

/** Opens the panel for a request (by its id), a DNS name, or the health of a service. */
export function explain(subject: "request" | "dns" | "health", name: string): void {
  question.value = url`/v1/agent/explain/${subject}/${name}`;
}

/** Shows what decides about a request, step by step. The shell has one; `explainCall` and `explain` open it. */
export function WhyPanel() {
  const path = question.value;
  return path ? <OpenPanel key={path} path={path} /> : null;
}

function OpenPanel({ path }: { path: string }) {
  // Each read probes the call.
  const explanation = useResource<Explanation>(path, ["config", "services", "checks"], { atMostEveryMillis: 5_000 });
  const [openedAt] = useState(Date.now());
  // The verdict of an earlier visit may be the opposite of the one that is on its way.
  const data = explanation.at >= openedAt ? explanation.data : undefined;
  return (
    <Dialog title={data ? data.Question : "Why?"} isPanel onClose={() => void (question.value = undefined)}>
      {data === undefined && !explanation.error ? (
        <p class="loading" role="status">
          Checking. This can take a few seconds…
        </p>
      ) : (
        <LoadedData of={{ ...explanation, data }}>{(shown) => <ExplanationSteps explanation={shown} />}</LoadedData>
      )}
    </Dialog>
  );
}

const UNKNOWN = { name: "unknown", word: "Not known", icon: "question" } as const;
const VERDICTS: readonly { name: string; word: string; icon: IconKind }[] = [
  { name: "works", word: "Works", icon: "healthy" },
  { name: "degraded", word: "Degraded", icon: "warning" },
  { name: "fails", word: "Fails", icon: "fails" },
];

/** An explanation: the answer first, then its steps in the order in which a request passes them. */
export function ExplanationSteps({ explanation }: { explanation: Explanation }) {
  const verdict = VERDICTS.find(({ name }) => name === explanation.Verdict) ?? UNKNOWN;
  return (
    <>
      <div class={`verdict ${verdict.name}`} role="status">
        <Icon kind={verdict.icon} />
        <p>
          <b>{verdict.word}.</b> {sentence(explanation.Summary)}
        </p>
      </div>
      {explanation.Remedy && (
        <CommandBlock text={explanation.Remedy} label={verdict === UNKNOWN ? "How to find out" : "How to fix it"} />
      )}
      <ol class="steps">
        {explanation.Steps.map((step, index) => (
          <li key={index} class={step.ID === explanation.Cause && step.Verdict === "failed" ? "cause" : step.Verdict}>
            <h3>
              {step.Verdict === "unknown" ? (
                <span class="status">
                  <Icon kind="question" />
                  {step.Title}
                </span>
              ) : (
                <StatusMark status={step.Verdict}>{step.Title}</StatusMark>
              )}
            </h3>
            <p>{sentence(step.Text)}</p>
            {step.Entry && (
              <p>
                <a href={link`config/${step.Entry.Kind}/${step.Entry.Name}`}>
                  {step.Entry.Kind} {step.Entry.Name}
                </a>
              </p>
            )}
            {step.Remedy && step.ID !== explanation.Cause && <CommandBlock text={step.Remedy} label="How to fix it" />}
          </li>
        ))}
      </ol>
    </>
  );
}
