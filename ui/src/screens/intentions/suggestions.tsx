import { useState } from "preact/hooks";

import { allowCall } from "../../components/allow-dialog";
import { Dialog } from "../../components/dialog";
import { ErrorMessage, type ReportCoverage } from "../../components/loaded-data";
import { Section } from "../../components/page";
import { read } from "../../core/api";
import type { ApiError } from "../../core/api-error";
import { count, names, short } from "../../core/format";
import { url } from "../../core/paths";
import { notify } from "../../core/questions";
import { useResource } from "../../core/resource";
import { isService } from "../../data/call-names";
import { splitPeerName } from "../../data/peer-name";
import { entryText } from "../config/config-entry";
import { useEntryWrite } from "../config/use-entry-write";
import {
  decidingIntention,
  permissionsFor,
  withSource,
  type IntentionEntry,
  type IntentionRecord,
  type IntentionSource,
  type SeenCall,
} from "./intention";

interface CallReport extends ReportCoverage {
  Calls: readonly SeenCall[];
}

/** Fetches the calls observed since the proxies started, including their paths. */
export const useSeenCalls = () =>
  useResource<CallReport>("/v1/internal/ui/calls", ["config", "traffic"], { atMostEveryMillis: 30_000 }).data?.Calls ??
  [];

const SHOWN_MAX = 5;
/** Minimum number of requests before the observed paths of a call are considered complete. */
const COMPLETE_REQUESTS = 100;

/** Lists observed calls that match no intention, so that the user can allow them before switching to default deny. */
export function SuggestedIntentions({
  rows,
  isAllowedByDefault,
}: {
  rows: readonly IntentionRecord[];
  isAllowedByDefault: boolean | undefined;
}) {
  const [isOpen, setOpen] = useState(false);
  // Check both `Reason` and `rows`. The token may be unable to read some intentions, and the agent's `Reason` may
  // be stale.
  const isOpenCall = ({ Source: source, Destination: destination, Reason }: SeenCall) =>
    Reason === "intention.default_deny" &&
    isService(source) &&
    !splitPeerName(destination).peer &&
    !decidingIntention(rows, { source, destination });
  const calls = useSeenCalls().filter(isOpenCall);
  if (calls.length === 0) return null;
  const fate = isAllowedByDefault
    ? "They pass, because calls are allowed by default."
    : "They are refused, because calls are denied by default.";
  return (
    <Section
      title={`${count(calls.length, "call")} without an intention`}
      aside={
        <button type="button" class="plain" onClick={() => setOpen(true)}>
          Allow several…
        </button>
      }
    >
      <p class="soft">{fate}</p>
      <ul class="intention-calls">
        {calls.slice(0, SHOWN_MAX).map((call) => (
          <li key={callName(call)}>
            <span>
              <b>{callName(call)}</b> <span class="soft">{pathsText(call)}</span>
            </span>
            <button
              type="button"
              class="plain"
              aria-label={`Allow ${callName(call)}…`}
              onClick={() => allowCall({ source: call.Source, destination: call.Destination })}
            >
              Allow…
            </button>
          </li>
        ))}
      </ul>
      {calls.length > SHOWN_MAX && <p class="soft">and {calls.length - SHOWN_MAX} more</p>}
      {isOpen && <AllowSeveralDialog calls={calls} onClose={() => setOpen(false)} />}
    </Section>
  );
}

const callName = ({ Source, Destination }: SeenCall) => `${Source} → ${Destination}`;
const pathsText = ({ Paths }: SeenCall) =>
  names(
    Paths.map(({ Method, Prefix }) => `${Method} ${Prefix}`),
    2,
  ) || "all paths";

/** Lets the user select calls and creates intentions for them. */
function AllowSeveralDialog({ calls, onClose }: { calls: readonly SeenCall[]; onClose: () => void }) {
  // Freeze the list while the dialog is open.
  const [offered] = useState(calls);
  const [chosen, setChosen] = useState<ReadonlySet<string>>(new Set(calls.map(callName)));
  const [byPath, setByPath] = useState(false);
  const [error, setError] = useState<ApiError>();
  const write = useEntryWrite();
  const toggle = (name: string) => {
    const next = new Set(chosen);
    if (!next.delete(name)) next.add(name);
    setChosen(next);
  };
  const allow = async () => {
    setError(undefined);
    const wanted = offered.filter((call) => chosen.has(callName(call)));
    const left = new Set(chosen);
    for (const destination of new Set(wanted.map((call) => call.Destination))) {
      const ofService = wanted.filter((call) => call.Destination === destination);
      const stored = await read<IntentionEntry>(url`/v1/config/service-intentions/${destination}`);
      if (!stored.ok && stored.error.kind !== "not-found") {
        setError(stored.error);
        return;
      }
      let entry = stored.ok ? stored.data : undefined;
      const index = entry?.ModifyIndex ?? 0;
      for (const call of ofService) entry = withSource(entry, destination, sourceFor(call, byPath));
      const saved = entry && (await write.save(entryText(entry), index));
      if (saved?.error) {
        setError(saved.error);
        return;
      }
      for (const call of ofService) left.delete(callName(call));
      setChosen(new Set(left));
    }
    notify(`${count(wanted.length, "call is", "calls are")} allowed by intentions now.`);
    onClose();
  };
  return (
    <Dialog title="Allow calls that were seen" onClose={onClose}>
      <p>Each gets an intention of its own. A call that was seen is not always one that should be allowed.</p>
      <ul class="intention-calls">
        {offered.map((call) => (
          <li key={callName(call)}>
            <label class="check">
              <input type="checkbox" checked={chosen.has(callName(call))} onInput={() => toggle(callName(call))} />
              <span>
                <b>{callName(call)}</b>{" "}
                <span class="soft">{`${short(call.Requests)} requests, ${pathsText(call)}`}</span>
              </span>
            </label>
          </li>
        ))}
      </ul>
      <label class="check">
        <input type="checkbox" checked={byPath} onInput={(event) => setByPath(event.currentTarget.checked)} />
        Only the methods and paths that were seen, from {COMPLETE_REQUESTS} requests
      </label>
      {error && <ErrorMessage error={error} onRetry={() => void allow()} />}
      <p class="buttons">
        <button
          type="button"
          class="button primary"
          disabled={write.isBusy || chosen.size === 0}
          onClick={() => void allow()}
        >
          {write.isBusy ? `${chosen.size} to go…` : `Allow ${count(chosen.size, "call")}`}
        </button>
        <button type="button" class="button" onClick={onClose}>
          Cancel
        </button>
      </p>
    </Dialog>
  );
}

function sourceFor({ Source, Paths, Requests }: SeenCall, byPath: boolean): IntentionSource {
  const isComplete = Requests >= COMPLETE_REQUESTS && Paths.length > 0;
  const { service, peer } = splitPeerName(Source);
  return {
    Name: service,
    ...(peer && { Peer: peer }),
    ...(byPath && isComplete ? { Permissions: permissionsFor(Paths) } : { Action: "allow" }),
  };
}
