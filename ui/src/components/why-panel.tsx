import { signal } from "@preact/signals";
import { useState } from "preact/hooks";

import { sentence } from "../core/format";
import { url } from "../core/paths";
import { useResource } from "../core/resource";
import { link } from "../core/router";
import type { FindingEvidence } from "../data/observations";
import { CommandBlock } from "./code";
import { Dialog } from "./dialog";
import { Evidence } from "./evidence";
import { Icon, type IconKind } from "./icon";
import { LoadedData } from "./loaded-data";
import { StatusMark } from "./status";

/** One step of an explanation, such as the intention check. */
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

/** Response of `/v1/agent/explain/…`. */
export interface Explanation {
  Question: string;
  /** `works`, `degraded`, `fails` or `unknown`. */
  Verdict: string;
  Summary: string;
  /** ID of the step that caused the verdict, or empty if there is none. */
  Cause: string;
  Remedy: string;
  Steps: readonly ExplainStep[];
  Evidence?: FindingEvidence | null;
}

/** API path of the explanation being shown, or `undefined` if the panel is closed. */
const question = signal<string | undefined>(undefined);

export interface ExplainedCall {
  source: string;
  destination: string;
  method?: string;
  path?: string;
}

/** Opens the "Why?" panel for a call between two services. */
export function explainCall({ source, destination, method = "", path = "" }: ExplainedCall): void {
  question.value = url`/v1/agent/explain/call?source=${source}&destination=${destination}&method=${method}&path=${path}`;
}

/** Opens the "Why?" panel for a request ID, a DNS name, or the health of a service. */
export function explain(subject: "request" | "dns" | "health", name: string): void {
  question.value = url`/v1/agent/explain/${subject}/${name}`;
}

/**
 * The panel that shows an explanation step by step. The shell renders a single instance, which `explainCall` and
 * `explain` open.
 */
export function WhyPanel() {
  const path = question.value;
  return path ? <OpenPanel key={path} path={path} /> : null;
}

function OpenPanel({ path }: { path: string }) {
  // Limit the reload rate, because each read makes the agent probe the call.
  const explanation = useResource<Explanation>(path, ["config", "services", "checks"], { atMostEveryMillis: 5_000 });
  const [openedAt] = useState(Date.now());
  // Ignore data cached before the panel opened, because its verdict may no longer be true.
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

/** Renders the verdict of an explanation, followed by its steps in the order in which a request passes through them. */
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
      <Evidence of={explanation.Evidence} isOpen />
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
