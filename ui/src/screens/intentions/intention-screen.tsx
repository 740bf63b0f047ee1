import { Fragment } from "preact";
import { useState } from "preact/hooks";

import { prettyJson } from "../../components/code";
import { TextField } from "../../components/field";
import { EmptyMessage, ErrorMessage, LoadedData, MissingRightNote } from "../../components/loaded-data";
import { Page, Section } from "../../components/page";
import { read } from "../../core/api";
import { url } from "../../core/paths";
import { notify } from "../../core/questions";
import { useResource } from "../../core/resource";
import { useMissingRight } from "../../core/rights";
import { link, useParameter, useUnsavedText } from "../../core/router";
import { covers, withKeys } from "../../core/service-name";
import { settledText } from "../../data/settled-write";
import { splitPeerName } from "../../data/peer-name";
import type { ScreenProps } from "../screen";
import { entryText, isPartOf } from "../config/config-entry";
import { usePlan } from "../config/config-plan";
import { DeleteDialog } from "../config/delete-dialog";
import { PlanView } from "../config/plan-view";
import { TwoVersions } from "../config/two-versions";
import { useDeparture } from "../config/use-departure";
import { useEntryWrite } from "../config/use-entry-write";
import {
  actionOf,
  intentionId,
  isAudited,
  parseIntentionId,
  precedenceOf,
  sourceOf,
  withAudit,
  withoutSource,
  withSource,
  type IntentionEntry,
  type IntentionNames,
  type IntentionRecord,
  type IntentionSource,
  type RequestPermission,
} from "./intention";
import { IntentionHistory } from "./intention-history";
import { NameField } from "./name-field";
import { RequestRules } from "./request-rules";
import { useSeenCalls } from "./suggestions";
import { useDefaultPolicy, useIntentions, useQuietValue } from "./use-intentions";

const PARENT = { title: "Intentions", href: link`intentions` };

/** Edits an existing intention, or creates one at a URL such as `intentions/create?source=web&destination=stock`. */
export function IntentionScreen({ parameters: { id = "" } }: ScreenProps) {
  const intentions = useIntentions();
  const [source, setSource] = useParameter("source");
  const [destination, setDestination] = useParameter("destination");
  if (id === "create") {
    const { service, peer } = splitPeerName(source);
    const fields = {
      source: <NameField label="Calling service" value={source} onInput={setSource} />,
      destination: <NameField label="Called service" value={destination} onInput={setDestination} />,
    };
    return (
      <Page title="New intention" parent={PARENT}>
        <IntentionEditor names={{ source: service, destination, ...(peer && { peer }) }} fields={fields} />
      </Page>
    );
  }
  // Legacy ids do not contain the service names, so look them up in the list.
  const found = intentions.data?.find((row) => row.ID === id);
  const names = parseIntentionId(id) ?? (found && { source: found.SourceName, destination: found.DestinationName });
  return (
    <Page title={names ? `${names.source} → ${names.destination}` : "Intention"} parent={PARENT}>
      {names ? (
        <Fragment key={id}>
          <IntentionEditor names={names} />
          <IntentionHistory names={names} />
        </Fragment>
      ) : (
        <LoadedData of={intentions}>
          {() => (
            <EmptyMessage title="There is no such intention" text="It was deleted, or your token may not read it." />
          )}
        </LoadedData>
      )}
    </Page>
  );
}

interface IntentionDraft {
  /** `allow`, `deny`, or `by request`. */
  action: string;
  rules: readonly RequestPermission[];
  description: string;
  isAudited: boolean;
  /** JSON of the stored intention at the time editing began. */
  begun: string;
}

interface IntentionEditorProps {
  names: IntentionNames;
  /** Input fields for the source and destination of a new intention. */
  fields?: Record<"source" | "destination", preact.ComponentChildren>;
}

function IntentionEditor({ names, fields }: IntentionEditorProps) {
  const { source, destination, peer } = names;
  const quietDestination = useQuietValue(destination);
  const path = url`/v1/config/service-intentions/${quietDestination}`;
  const stored = useResource<IntentionEntry>(quietDestination ? path : undefined, ["config"]);
  const isAllowedByDefault = useDefaultPolicy().data?.Allowed;
  const seen =
    useSeenCalls().find(
      (call) => call.Source === (peer ? `${source}.${peer}.peer` : source) && call.Destination === destination,
    )?.Paths ?? [];
  const missing = useMissingRight("intention:write", destination);
  const write = useEntryWrite();
  const leave = useDeparture();
  const [draft, setDraft] = useState<IntentionDraft>();
  const [isDeleting, setDeleting] = useState(false);

  const intentions = useIntentions();

  const entry = stored.data;
  // Fall back to the intention list, because a token may be allowed to read an intention but not the whole entry.
  const isListed = (row: IntentionRecord) =>
    row.SourceName === source && row.DestinationName === destination && row.SourcePeer === peer;
  const listed = stored.error?.kind === "denied" ? intentions.data?.find(isListed) : undefined;
  const existing: IntentionSource | undefined = sourceOf(entry, names) ?? (listed && { ...listed, Name: source });
  const now = existing ? prettyJson(existing) : "";
  const shown: IntentionDraft = draft ?? {
    action: existing ? actionOf(existing) : "allow",
    rules: existing?.Permissions ?? [],
    description: existing?.Description ?? "",
    isAudited: isAudited(entry),
    begun: now,
  };
  const edit = (change: Partial<IntentionDraft>) => setDraft({ ...shown, ...change });
  const isNew = existing === undefined;
  const isNamed = source !== "" && destination !== "";
  useUnsavedText(draft !== undefined);

  /** Returns the JSON of `base` with the form's intention applied. */
  const written = (base: IntentionEntry | undefined) => {
    const isByRequest = shown.action === "by request";
    const next: IntentionSource = {
      ...(sourceOf(base, names) ?? { Name: source, ...(peer && { Peer: peer }) }),
      Action: isByRequest ? undefined : shown.action,
      Permissions: isByRequest ? shown.rules : undefined,
      Description: shown.description || undefined,
    };
    return entryText(withAudit(withSource(base, destination, next), shown.isAudited));
  };
  const body = written(entry);
  const own = sourceOf(withKeys(JSON.parse(body) as IntentionEntry), names);
  const isOvertaken = draft !== undefined && !write.isBusy && draft.begun !== now && !isPartOf(own, existing);
  const isKnown = quietDestination === destination && (entry !== undefined || stored.error?.kind === "not-found");
  const canPlan = isNamed && !missing && isKnown && (isNew || draft !== undefined);
  const planned = usePlan("PUT", canPlan ? "/v1/config" : undefined, entry?.ModifyIndex ?? 0, body);

  const save = async () => {
    let base = entry;
    // Retry after a conflict if only other intentions of the same service changed. Stop if this intention
    // changed.
    for (let tries = 0; tries < 3; tries++) {
      const { settled, error } = await write.save(written(base), base?.ModifyIndex ?? 0);
      if (settled) {
        notify(`Saved. ${settledText(settled)}`);
        setDraft(undefined);
        leave(link`intentions`);
      }
      if (error?.kind !== "conflict") return;
      const latest = await read<IntentionEntry>(path);
      if (!latest.ok && latest.error.kind !== "not-found") return;
      base = latest.ok ? latest.data : undefined;
      if ((sourceOf(base, names) ? prettyJson(sourceOf(base, names)) : "") !== shown.begun) break;
    }
    stored.reload();
  };
  const look = () => {
    write.clear();
    stored.reload();
  };
  if (!fields && !isKnown && !existing && !draft) return <LoadedData of={stored}>{() => null}</LoadedData>;
  return (
    <div class="intentions">
      <form
        onSubmit={(event) => {
          event.preventDefault();
          void save();
        }}
      >
        <p class="intention-sentence">
          {fields?.source ?? <b>{peer ? `${source} of ${peer}` : source}</b>}
          <select
            aria-label="Decision"
            disabled={missing !== undefined}
            value={shown.action}
            onInput={(event) =>
              edit({
                action: event.currentTarget.value,
                rules: shown.rules.length > 0 ? shown.rules : [{ Action: "allow", HTTP: { PathPrefix: "/" } }],
              })
            }
          >
            <option value="allow">may</option>
            <option value="deny">may not</option>
            <option value="by request">may, with some requests,</option>
          </select>
          call {fields?.destination ?? <b>{destination}</b>}
        </p>
        {isNew !== (fields !== undefined) && (
          <p class="soft">
            {isNew ? "There is no such intention yet." : "This intention exists already."} Save it to{" "}
            {isNew ? "create" : "change"} it.
          </p>
        )}
        <fieldset class="intention-details" disabled={missing !== undefined}>
          {shown.action === "by request" && (
            <RequestRules
              rules={shown.rules}
              onChange={(rules) => edit({ rules })}
              seen={seen}
              isAllowedByDefault={isAllowedByDefault}
            />
          )}
          <TextField
            label="Description"
            value={shown.description}
            onInput={(description) => edit({ description })}
            hint="The reason for this intention"
          />
          <label class="check">
            <input
              type="checkbox"
              checked={shown.isAudited}
              onInput={(event) => edit({ isAudited: event.currentTarget.checked })}
            />
            Audit mode for {destination || "the called service"}: denied calls pass, and are recorded
          </label>
        </fieldset>
        {write.error && write.error.kind !== "conflict" && <ErrorMessage error={write.error} onLook={look} />}
        <p class="buttons">
          {missing ? (
            <MissingRightNote missing={missing} />
          ) : (
            <button
              type="submit"
              class="button primary"
              disabled={
                !canPlan || !planned.maySave || write.isBusy || isOvertaken || write.error?.kind === "unknown-outcome"
              }
            >
              {write.isBusy ? "Waiting for the proxies…" : "Save"}
            </button>
          )}
          {existing && !missing && (
            <button type="button" class="button danger" disabled={write.isBusy} onClick={() => setDeleting(true)}>
              Delete…
            </button>
          )}
          {entry && <a href={link`config/service-intentions/${destination}`}>As JSON</a>}
        </p>
      </form>
      <div>
        <Section title="What changes">
          {isOvertaken ? (
            <TwoVersions
              title={isNew ? "This intention was deleted meanwhile" : "Another version of this intention is stored"}
              stored={now}
              own={prettyJson(own)}
              onKeep={() => edit({ begun: now })}
              onDiscard={() => setDraft(undefined)}
            />
          ) : canPlan ? (
            <PlanView planned={planned} subject={`service-intentions ${destination}`} />
          ) : stored.error && !isKnown && !missing ? (
            <ErrorMessage error={stored.error} onRetry={stored.reload} />
          ) : (
            <p class="soft">
              {isNamed ? "Nothing yet. Edit it to see the effect." : "Name both services to see the effect."}
            </p>
          )}
        </Section>
        {destination && <CallersOf names={names} action={shown.action} isAllowedByDefault={isAllowedByDefault} />}
      </div>
      {isDeleting && entry && (
        <DeleteDialog
          subject={`the intention ${source} → ${destination}`}
          entry={entry}
          remaining={withoutSource(entry, names)}
          onClose={() => setDeleting(false)}
          onDeleted={() => {
            setDraft(undefined);
            leave(link`intentions`);
          }}
        />
      )}
    </div>
  );
}

interface CallersOfProps {
  /** Source and destination of the intention being edited. */
  names: IntentionNames;
  action: string;
  isAllowedByDefault: boolean | undefined;
}

/** Lists all intentions that apply to a destination service, in precedence order. */
function CallersOf({ names: { source, destination, peer = "" }, action, isAllowedByDefault }: CallersOfProps) {
  const intentions = useIntentions();
  const own: IntentionRecord = {
    SourceName: source || "…",
    SourcePeer: peer,
    DestinationName: destination,
    Action: action,
    Precedence: precedenceOf({ source, destination }),
  };
  const isOwn = (row: IntentionRecord) =>
    row.SourceName === own.SourceName && row.DestinationName === destination && (row.SourcePeer ?? "") === peer;
  const others = (intentions.data ?? []).filter((row) => !isOwn(row) && covers(row.DestinationName, destination));
  return (
    <Section title={`Who may call ${destination}: the first match decides`}>
      <ol class="intention-calls">
        {[own, ...others]
          .sort((a, b) => b.Precedence - a.Precedence)
          .map((row) => {
            const id = intentionId({ source: row.SourceName, destination: row.DestinationName, peer: row.SourcePeer });
            const name = `${row.SourceName} → ${row.DestinationName}`;
            return (
              <li key={id.encoded}>
                {row === own ? <b>{name}</b> : <a href={link`intentions/${id}`}>{name}</a>}
                <span class="soft">{actionOf(row)}</span>
              </li>
            );
          })}
        <li>
          all others{" "}
          <span class="soft">
            {isAllowedByDefault === undefined ? "default" : isAllowedByDefault ? "allow" : "deny"}
          </span>
        </li>
      </ol>
    </Section>
  );
}
