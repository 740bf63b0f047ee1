import { useState } from "preact/hooks";

import { CommandBlock, ValueList } from "../../components/code";
import { Dialog } from "../../components/dialog";
import { ErrorMessage, LoadedData, MissingRightNote } from "../../components/loaded-data";
import { Section } from "../../components/page";
import { StatusMark } from "../../components/status";
import { datacenter } from "../../core/datacenter";
import { names } from "../../core/format";
import { namespaceOf } from "../../core/namespace";
import { url } from "../../core/paths";
import { ask, notify } from "../../core/questions";
import { usePolling, useResource, type Resource } from "../../core/resource";
import { useMissingRight } from "../../core/rights";
import { DEFAULT_NAMESPACE, splitKey } from "../../core/service-name";
import { settings } from "../../core/settings";
import { useWrite } from "../../core/use-write";
import type { InstanceRow } from "./health";
import { InstanceForm } from "./instance-form";
import { updatePhrases, type LocalInstance, type TagCheck } from "./instance-update";
import { shellWord } from "./shell-word";

/**
 * Shows the tags, metadata and weights of an instance. Only the agent on the instance's node knows where they come
 * from, and can change them.
 */
export function InstanceMetadata({ row }: { row: InstanceRow }) {
  const { ID, Tags, Meta, Weights } = row.service;
  const isHere = row.node === settings.node && datacenter === settings.datacenter;
  const local = useResource<LocalInstance>(isHere ? url`/v1/agent/service/${ID}?sources` : undefined, ["services"]);
  const tagChecks = local.data?.Sources?.TagChecks ?? [];
  // The catalog has no tag checks, so no topic announces their results.
  usePolling(local, tagChecks.length > 0);
  return (
    <>
      {/* The tags and metadata of a pod come from its annotations. */}
      {!row.pod && (isHere ? <LocalActions row={row} local={local} /> : <RemoteActions row={row} />)}
      <Section title="Tags">{Tags.length > 0 ? <p>{Tags.join(", ")}</p> : <p class="soft">No tags.</p>}</Section>
      {tagChecks.length > 0 && (
        <Section title="Tags that follow a check" class="service-tag-checks">
          <LoadedData of={local}>
            {() => (
              <ValueList
                values={Object.fromEntries(tagChecks.map((check) => [check.Tag, <TagCheckState check={check} />]))}
              />
            )}
          </LoadedData>
        </Section>
      )}
      <Section title="Metadata">
        {Object.keys(Meta).length > 0 ? <ValueList values={Meta} /> : <p class="soft">No metadata.</p>}
      </Section>
      {Weights && (
        <Section title="Weight in DNS">
          <ValueList values={{ "While passing": Weights.Passing, "With warnings": Weights.Warning }} />
        </Section>
      )}
    </>
  );
}

/** A failing tag check is not shown as a problem, because it is the normal state of a replica, for example. */
function TagCheckState({ check: { Status, Type, Interval, Output } }: { check: TagCheck }) {
  const isPresent = Status === "passing";
  const state = Status === "unknown" ? "has no result yet" : `is ${Status}`;
  return (
    <>
      <StatusMark status={isPresent ? "passing" : "unknown"}>
        {isPresent ? "present" : "absent"}: the {Type} check, every {Interval}, {state}
      </StatusMark>
      <p class="soft">{Output}</p>
    </>
  );
}

function LocalActions({ row: { service }, local }: { row: InstanceRow; local: Resource<LocalInstance> }) {
  const [isEditing, setEditing] = useState(false);
  const missing = useMissingRight("service:write", service.Service);
  const write = useWrite<LocalInstance>();
  const { data: instance, error, reload } = local;
  if (!instance?.Sources) {
    // An instance that was registered through the catalog API is unknown to the agent.
    return error && error.kind !== "not-found" ? <ErrorMessage error={error} onRetry={reload} /> : null;
  }
  const changes = names(updatePhrases(instance.Sources.Overlay ?? {}), 6);
  const reset = async () => {
    const title = `Reset ${service.ID} to its definition?`;
    if (!(await ask({ title, text: `This discards: ${changes}.`, yes: "Reset", isDangerous: true }))) return;
    const result = await write.run("PUT", url`/v1/agent/service/update/${service.ID}?reset`, {
      cas: instance.ContentHash,
    });
    if (result.ok) notify(`Reset ${service.ID} to its definition`);
    reload();
  };
  return (
    <>
      <p class="buttons service-note">
        {missing ? (
          <MissingRightNote missing={missing} />
        ) : (
          <>
            <button type="button" class="button" onClick={() => setEditing(true)}>
              Edit…
            </button>
            {changes && (
              <button type="button" class="button" disabled={write.isBusy} onClick={() => void reset()}>
                Reset…
              </button>
            )}
          </>
        )}
        {changes && <span class="soft">Differs from its definition: {changes}.</span>}
      </p>
      {write.error && <ErrorMessage error={write.error} onLook={write.clear} />}
      {isEditing && (
        <Dialog title={`Edit ${service.ID}`} isPanel onClose={() => setEditing(false)}>
          <InstanceForm id={service.ID} instance={instance} onSaved={reload} onClose={() => setEditing(false)} />
        </Dialog>
      )}
    </>
  );
}

function RemoteActions({ row: { node, service } }: { row: InstanceRow }) {
  const [isOpen, setOpen] = useState(false);
  const namespace = namespaceOf(service.ID);
  const target =
    namespace === DEFAULT_NAMESPACE
      ? shellWord(service.ID)
      : `-namespace=${shellWord(namespace)} ${shellWord(splitKey(service.ID).name)}`;
  return (
    <>
      <p class="buttons service-note">
        <button type="button" class="button" onClick={() => setOpen(true)}>
          Edit…
        </button>
      </p>
      {isOpen && (
        <Dialog title={`Edit ${service.ID}`} onClose={() => setOpen(false)}>
          <p>
            This page comes from the agent on {settings.node}. Only the agent on {node} can change this instance, and
            knows which tags follow a check. Open its web UI, or run there:
          </p>
          <CommandBlock text={`weft services show ${target}`} label="Command that shows the instance" />
          <CommandBlock text={`weft services update ${target} -add-tag=TAG -meta=KEY=VALUE`} />
        </Dialog>
      )}
    </>
  );
}
