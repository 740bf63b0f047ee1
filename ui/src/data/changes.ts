/**
 * Human-readable summaries of catalog changes. The agent provides most summaries. This module rewrites those that
 * only list field names.
 */
import { names, tokenTitle } from "../core/format";
import type { CatalogChange } from "./observations";

/** The fields of a `canary` config entry that are relevant to users. */
interface CanaryEntry {
  Name: string;
  Target: { Service?: string; ServiceSubset?: string };
  State: string;
  Step: number;
  Steps: readonly number[];
  Share: number;
  StartedAt?: string;
  Message?: string;
}

export const isOfCanary = ({ Kind, Name }: CatalogChange) => Kind === "config-entry" && Name.startsWith("canary/");

/**
 * Returns whether a change is marked on time axes because it can affect traffic. The page of a service also marks
 * the registrations of that service.
 */
export const isMarked = ({ Kind, Name }: CatalogChange, service: string) =>
  ["config-entry", "leader", "restore"].includes(Kind) || (Kind === "service" && Name === service);

/** Returns the changes with readable summaries, omitting bookkeeping updates of canaries. */
export function wordedChanges(changes: readonly CatalogChange[]): CatalogChange[] {
  return changes.flatMap((change) => {
    const Summary = isOfCanary(change)
      ? canaryText(change.Before as CanaryEntry | null, change.After as CanaryEntry | null)
      : withoutFieldNames(change.Summary);
    return Summary === undefined ? [] : [{ ...change, Summary, Who: tokenTitle(change.Who) }];
  });
}

/** Summarizes a canary change. Returns `undefined` if the leader only updated its internal bookkeeping. */
function canaryText(before: CanaryEntry | null, after: CanaryEntry | null): string | undefined {
  if (!after) return before ? `the canary of ${before.Name} was deleted` : undefined;
  const { Name, Target, State, Step, Steps, Share, Message = "" } = after;
  const canary = `the canary of ${Name}`;
  const share = `${Target.ServiceSubset ?? Target.Service ?? Name} gets ${Share} %`;
  if (!before || before.StartedAt !== after.StartedAt) return `${canary} has started: ${share}`;
  if (before.State === State)
    return before.Step === Step ? undefined : `${canary} is at step ${Step} of ${Steps.length}: ${share}`;
  const texts: Record<string, string> = {
    running: `was resumed: ${share}`,
    paused: `was paused: ${share}`,
    completed: `is complete: ${share}`,
    failed: `has failed: ${Message}`,
    aborted: "was aborted",
    stopped: `has stopped: ${Message}`,
  };
  return `${canary} ${texts[State] ?? `is ${State}`}`;
}

/**
 * Matches one field in the agent's summary: `Meta changed`, `Port changed from 80 to 8080`, or `Port is 8080,
 * before 80` from older servers.
 */
const FIELD = /^([A-Z][A-Za-z0-9]*) (?:changed(?: from (.*) to (.*))?|is (.*), before (.*))$/;
const UNSET = ["not set", "empty"];

/**
 * Rewrites a list of fields as plain English. For example, `node n1 was changed: Meta changed; Port is not set,
 * before 80` becomes `node n1: the metadata changed; the port 80 was removed`.
 */
function withoutFieldNames(summary: string): string {
  const [, subject, list] = /^(.+?)(?: was changed)?: (.+)$/.exec(summary) ?? [];
  const parts = list?.split("; ") ?? [];
  if (!parts.some((part) => FIELD.test(part))) return summary;
  const changed: string[] = [];
  const others = parts.flatMap((part) => {
    const [, field, from, to, now = to, before = from] = FIELD.exec(part) ?? [];
    if (field === undefined) return [part];
    const name = `the ${fieldInWords(field)}`;
    if (now === undefined || before === undefined) {
      changed.push(name);
      return [];
    }
    if (UNSET.includes(now)) return [UNSET.includes(before) ? `${name} was removed` : `${name} ${before} was removed`];
    return [UNSET.includes(before) ? `${name} was set to ${now}` : `${name} changed from ${before} to ${now}`];
  });
  return `${subject ?? ""}: ${[...(changed.length > 0 ? [`${names(changed)} changed`] : []), ...others].join("; ")}`;
}

/** Converts a field name such as `TaggedAddresses` to `tagged addresses`. Acronyms such as `TLS` keep their case. */
function fieldInWords(field: string): string {
  const words = field.match(/[A-Z][a-z0-9]+|[A-Z0-9]+(?![a-z])/g) ?? [field];
  return words.map((word) => (word === "Meta" ? "metadata" : /[a-z]/.test(word) ? word.toLowerCase() : word)).join(" ");
}
