import { allowCall } from "../../components/allow-dialog";
import { ErrorMessage, MissingRightNote } from "../../components/loaded-data";
import { Section } from "../../components/page";
import { count, names } from "../../core/format";
import { ask, notify } from "../../core/questions";
import { useResource, type Resource } from "../../core/resource";
import { useMissingRight } from "../../core/rights";
import type { RefusalReport, TrafficReport } from "../../data/observations";
import { settledText } from "../../data/settled-write";
import { entryText, type ConfigEntry } from "../config/config-entry";
import { useEntryWrite } from "../config/use-entry-write";
import { actionOf, decidingIntention, namesItsSource, isAudited, withAudit, type IntentionRecord } from "./intention";

interface AuditModeProps {
  /** The `mesh` config entry, which sets audit mode for all services. */
  mesh: Resource<ConfigEntry>;
  /** `service-intentions` entries in audit mode. */
  entries: readonly ConfigEntry[];
  rows: readonly IntentionRecord[];
  /** Traffic of the last 15 minutes. */
  traffic: TrafficReport | undefined;
}

const AUDITED = "intention.audited";

/** Turns audit mode on and off, and shows which calls pass only because of it. */
export function AuditMode({ mesh, entries, rows, traffic }: AuditModeProps) {
  const write = useEntryWrite();
  const missing = useMissingRight("mesh:write");
  const isOn = isAudited(mesh.data);
  const calls = useAuditedCalls(isOn || entries.length > 0, rows, traffic);
  const turn = async (entry: ConfigEntry, turnsOn: boolean) => {
    const title = turnsOn ? "Stop denying calls, and only record them?" : "Deny calls again?";
    const text = turnsOn
      ? "All services accept calls that intentions or the default policy deny. Certificates are still checked."
      : calls.length > 0
        ? `${names(
            calls.map((call) => call.name),
            6,
          )} would be refused.`
        : "No call of the last 15 minutes would be refused.";
    if (
      !(await ask({
        title,
        text,
        yes: turnsOn ? "Turn audit mode on" : "Deny calls",
        isDangerous: turnsOn || calls.length > 0,
      }))
    )
      return;
    const { settled } = await write.save(entryText(withAudit(entry, turnsOn)), entry.ModifyIndex ?? 0);
    if (settled) notify(`Audit mode is ${turnsOn ? "on" : "off"}. ${settledText(settled)}`);
  };
  const look = () => {
    write.clear();
    mesh.reload();
  };
  const entry = mesh.data ?? { Kind: "mesh", Name: "mesh" };
  return (
    <Section
      title={`Audit mode: ${isOn ? "on" : entries.length > 0 ? `on for ${names(entries.map((entry) => entry.Name))}` : "off"}`}
    >
      <p class="soft">
        {isOn || entries.length > 0
          ? "Denied calls pass, and are recorded."
          : "With audit mode, denied calls pass and are listed here. It shows what stricter intentions would break."}
      </p>
      {calls.length > 0 && (
        <ul class="intention-calls" aria-label="Calls that would be denied">
          {calls.map(({ name, source, destination, requests, denied, isExplicit }) => (
            <li key={name}>
              <span>
                <b>{name}</b>{" "}
                <span class="soft">
                  would be denied by {denied}: {requests}
                </span>
              </span>
              {!isExplicit && (
                <button
                  type="button"
                  class="plain"
                  aria-label={`Allow ${name}…`}
                  onClick={() => allowCall({ source, destination })}
                >
                  Allow…
                </button>
              )}
            </li>
          ))}
        </ul>
      )}
      {write.error && <ErrorMessage error={write.error} onLook={look} />}
      <p class="buttons">
        {missing ? (
          <MissingRightNote missing={missing} />
        ) : (
          (mesh.data ?? mesh.error?.kind === "not-found") && (
            <button type="button" class="button" disabled={write.isBusy} onClick={() => void turn(entry, !isOn)}>
              {isOn ? "Enforce the intentions…" : "Turn it on for all services…"}
            </button>
          )
        )}
        {!isOn &&
          entries.map((entry) => (
            <button
              key={entry.Name}
              type="button"
              class="button"
              disabled={write.isBusy}
              onClick={() => void turn(entry, false)}
            >
              Enforce {entry.Name}…
            </button>
          ))}
      </p>
    </Section>
  );
}

interface AuditedCall {
  name: string;
  source: string;
  destination: string;
  /** Request count and examples, such as `31 requests, GET /items/9`. */
  requests: string;
  /** Name of the intention that would deny the call, or `default`. */
  denied: string;
  isExplicit: boolean;
}

/**
 * Returns the calls of the last 15 minutes that passed only because of audit mode. Calls that an intention now
 * allows are omitted.
 */
function useAuditedCalls(
  isOn: boolean,
  rows: readonly IntentionRecord[],
  traffic: TrafficReport | undefined,
): AuditedCall[] {
  const recorded = useResource<RefusalReport>(
    isOn ? `/v1/internal/ui/refusals?reason=${AUDITED}` : undefined,
    ["refusals"],
    { atMostEveryMillis: 15_000 },
  );
  if (!isOn) return [];
  return (traffic?.Calls ?? []).flatMap(({ Source: source, Destination: destination, Reasons }) => {
    const number = Reasons[AUDITED] ?? 0;
    const rule = decidingIntention(rows, { source, destination });
    if (number === 0 || (rule && actionOf(rule) === "allow")) return [];
    const requests = (recorded.data?.Refusals ?? []).filter(
      (request) => request.Source === source && request.Destination === destination,
    );
    const examples = [...new Set(requests.map(({ Method, Path }) => `${Method} ${Path}`.trim()))].filter(Boolean);
    const denied = rule ? `${rule.SourceName} → ${rule.DestinationName}` : "default";
    return [
      {
        name: `${source} → ${destination}`,
        source,
        destination,
        requests: [count(number, "request"), ...examples.slice(0, 2)].join(", "),
        denied,
        isExplicit: namesItsSource(rule),
      },
    ];
  });
}
