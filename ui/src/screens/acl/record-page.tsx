import { useState } from "preact/hooks";

import { CopyButton, ValueList } from "../../components/code";
import { jsonProblem } from "../../components/json-text";
import { ErrorMessage, LoadedData, MissingRightNote } from "../../components/loaded-data";
import { Page, Section } from "../../components/page";
import { Time } from "../../components/time";
import { read } from "../../core/api";
import { datacenter } from "../../core/datacenter";
import { names } from "../../core/format";
import { url } from "../../core/paths";
import { ask, notify } from "../../core/questions";
import { useResource } from "../../core/resource";
import { useMissingRight } from "../../core/rights";
import { address, link, navigate } from "../../core/router";
import { useWrite } from "../../core/use-write";
import { useOwnToken } from "../../shell/token-name";
import { ProblemList } from "../config/plan-view";
import { LostRace } from "../kv/lost-race";
import { useUnsavedEditor } from "../kv/unsaved-editor";
import {
  copyOf,
  idOf,
  isBuiltIn,
  KINDS,
  recordPath,
  rulesProblem,
  rulesWarnings,
  titleOf,
  withGrant,
  type AclRecord,
  type RecordKind,
} from "./acl-record";
import { AllowedHere } from "./allowed-here";
import { newSecret } from "./new-secret";
import { configText, RecordForm, type RecordChanges } from "./record-forms";

const ANONYMOUS = "00000000-0000-0000-0000-000000000002";

/** Shows an existing record or the form for a new one. `?from=ID` prefills the form with a copy of that record. */
export function RecordPage({ kind, id }: { kind: RecordKind; id: string }) {
  const isNew = id === "create";
  const source = isNew ? (address.value.query.get("from") ?? "") : id;
  const found = useResource<AclRecord>(source ? recordPath(kind, source) : undefined, isNew ? [] : ["acl"]);
  // The agent returns the same error for an unknown token id as for an unknown secret. Treat it as "not found".
  const error =
    found.error?.reason === "acl.token.unknown" ? { ...found.error, kind: "not-found" as const } : found.error;
  const method = address.value.query.get("method");
  const blank: AclRecord = method ? { AuthMethod: method } : {};
  const record = source ? found.data && (isNew ? copyOf(found.data) : found.data) : blank;
  const warnings = kind.part === "policies" && !isNew ? rulesWarnings(found.info?.warnings ?? "") : [];
  return (
    <Page
      title={isNew ? `New ${kind.noun}` : record ? titleOf(record) : kind.title}
      parent={{ title: kind.title, href: link`acls/${kind.part}` }}
      actions={
        // Tokens created by a login cannot be cloned.
        record &&
        !isNew &&
        (!record.AuthMethod || record.BindType) && (
          <a class="button" href={link`acls/${kind.part}/create?from=${id}`}>
            Clone
          </a>
        )
      }
    >
      {newSecret.value?.accessor === id && <SecretMessage secret={newSecret.value.secret} />}
      <LoadedData
        of={{ ...found, error, data: record }}
        empty={{ title: `There is no such ${kind.noun}`, text: "Perhaps it was deleted, or has expired." }}
      >
        {(record) => (
          <RecordEditor kind={kind} record={record} isNew={isNew} warnings={warnings} reload={found.reload} />
        )}
      </LoadedData>
    </Page>
  );
}

function SecretMessage({ secret }: { secret: string }) {
  return (
    <div class="message acl-secret">
      <h2>Save this secret now: it is never shown again</h2>
      <p>Programs send it with each request. weft keeps only its hash.</p>
      <p>
        <input
          readOnly
          aria-label="Secret id"
          value={secret}
          size={38}
          onFocus={(event) => event.currentTarget.select()}
        />{" "}
        <CopyButton text={secret} />
      </p>
      <button type="button" class="button" onClick={() => (newSecret.value = undefined)}>
        I have saved it
      </button>
    </div>
  );
}

interface RecordEditorProps {
  kind: RecordKind;
  record: AclRecord;
  isNew: boolean;
  /** The agent's warnings about the stored record. */
  warnings: readonly string[];
  reload: () => void;
}

function RecordEditor({ kind, record: loaded, isNew, warnings, reload }: RecordEditorProps) {
  const [changes, setChanges] = useState<RecordChanges>({});
  const [base, setBase] = useState(loaded.ModifyIndex);
  const [saved, setSaved] = useState<AclRecord>();
  const write = useWrite<AclRecord>();
  const missing = useMissingRight("acl:write");
  const own = useOwnToken().data?.AccessorID;
  // Prefer the response to the last write if it is newer than the loaded record.
  const record = (saved?.ModifyIndex ?? 0) > (loaded.ModifyIndex ?? 0) ? { ...loaded, ...saved } : loaded;
  const id = isNew ? "" : idOf(record);
  const list = link`acls/${kind.part}`;
  const dependents = useDependents(kind, id);
  const shown = { ...record, ...changes };
  const isChanged = Object.keys(changes).length > 0;
  const leave = useUnsavedEditor(isChanged);
  const isBehind = isChanged && !isNew && base !== record.ModifyIndex;
  const problem = write.error?.reason === "acl.policy.rules" ? rulesProblem(write.error.text) : undefined;

  const change = (next: RecordChanges) => {
    if (!isChanged) setBase(record.ModifyIndex);
    setChanges({ ...changes, ...next });
  };
  const save = async () => {
    const body = bodyOf(kind, shown, configText(shown));
    // ACL records do not support check-and-set. Read the record first to avoid overwriting a concurrent change.
    if (!isNew || kind.part === "auth-methods") {
      const current = await read<AclRecord>(recordPath(kind, id || body.Name));
      if (current.ok && isNew) {
        notify(`There is already an auth method ${body.Name ?? ""}.`, true);
        return;
      }
      if (current.ok && current.data.ModifyIndex !== record.ModifyIndex) {
        reload();
        return;
      }
    }
    const result = await write.run("PUT", recordPath(kind, id), { body });
    if (!result.ok) return;
    notify(`Saved ${titleOf(result.data)}`);
    if (!isNew) {
      setSaved(result.data);
      setChanges({});
      reload();
      return;
    }
    const accessor = idOf(result.data);
    if (result.data.SecretID) newSecret.value = { accessor, secret: result.data.SecretID };
    leave(link`acls/${kind.part}/${accessor}`);
  };

  const remove = async () => {
    const users = names(dependents.map((other) => `${other.kind?.noun ?? ""} ${titleOf(other.record)}`));
    const text = {
      tokens: id === own ? "You are signed in with this token." : "Programs that use it are refused from then on.",
      policies: users && `Its rights are lost for ${users}.`,
      roles: users && `Its rights are lost for ${users}.`,
      "auth-methods": users && `Deleted with it: ${users}.`,
      "binding-rules": "Later logins no longer get these rights.",
    }[kind.part];
    if (!(await ask({ title: `Delete ${titleOf(record)}?`, text, yes: "Delete", isDangerous: true }))) return;
    const result = await write.run("DELETE", recordPath(kind, id));
    if (!result.ok) return;
    notify(`Deleted ${titleOf(record)}`);
    leave(list);
  };

  const content = (record: AclRecord) =>
    JSON.stringify(
      { ...bodyOf(kind, record, configText(record)), Hash: undefined, ModifyIndex: undefined },
      null,
      2,
    ).replaceAll("\\n", "\n");
  const isInvalid = kind.part === "auth-methods" && jsonProblem(configText(shown)) !== undefined;
  return (
    <div class="acl-parts">
      <div>
        <RecordForm kind={kind} record={shown} isNew={isNew} change={change} problem={problem} />
        {isBehind ? (
          <LostRace
            noun={kind.noun}
            theirs={content(record)}
            mine={content(shown)}
            onKeep={() => setBase(record.ModifyIndex)}
            onDiscard={() => setChanges({})}
          />
        ) : (
          <>
            {write.error && !problem && <ErrorMessage error={write.error} onLook={() => void navigate(list)} />}
            <p class="buttons">
              {missing ? (
                <MissingRightNote missing={missing} />
              ) : (
                <>
                  <button
                    type="button"
                    class="button primary"
                    disabled={write.isBusy || isInvalid || !(isNew || isChanged)}
                    onClick={() => void save()}
                  >
                    {isNew ? `Create ${kind.noun}` : "Save"}
                  </button>
                  {!isNew && id !== ANONYMOUS && !isBuiltIn(record) && (
                    <button type="button" class="button danger" disabled={write.isBusy} onClick={() => void remove()}>
                      Delete
                    </button>
                  )}
                </>
              )}
            </p>
          </>
        )}
      </div>
      <div>
        {warnings.length > 0 && (
          <Section title="Warnings about the saved rules">
            <ProblemList problems={warnings} />
          </Section>
        )}
        {kind.part === "policies" && <AllowedHere rules={[shown.Rules ?? ""]} />}
        {kind.part === "tokens" && !isNew && <TokenFacts record={record} />}
        {!isNew && kind.uses && <RecordUse kind={kind} id={id} dependents={dependents} />}
      </div>
    </div>
  );
}

/** Builds the request body for saving a record. */
function bodyOf({ part }: RecordKind, { pending, ...record }: RecordChanges, config: string): AclRecord {
  const body = { ...(pending ? withGrant(record, pending.field, pending.text) : record), configText: undefined };
  if (part === "auth-methods")
    return { Type: "oidc", ...body, Config: jsonProblem(config) ? config : JSON.parse(config) };
  if (part !== "binding-rules") return body;
  const { BindVars, ...rule } = { BindType: "role", ...body };
  return rule.BindType === "templated-policy" ? { ...rule, BindVars } : rule;
}

interface DependentRecord {
  kind: RecordKind | undefined;
  record: AclRecord;
}

/** Fetches the records that depend on the record with this id. */
function useDependents({ uses = [] }: RecordKind, id: string): DependentRecord[] {
  const useList = ([part, parameter]: readonly [string, string] = ["", ""]) => {
    const { data } = useResource<AclRecord[]>(id && part ? url`/v1/acl/${part}?${parameter}=${id}` : undefined, [
      "acl",
    ]);
    return (data ?? []).map((record) => ({ kind: KINDS.find((kind) => kind.part === part), record }));
  };
  return [...useList(uses[0]), ...useList(uses[1])];
}

const DEPENDENTS_MAX = 12;

function RecordUse({ kind, id, dependents }: { kind: RecordKind; id: string; dependents: readonly DependentRecord[] }) {
  const isMethod = kind.part === "auth-methods";
  return (
    <Section
      title="Used by"
      aside={
        isMethod && (
          <a class="plain" href={link`acls/binding-rules/create?method=${id}`}>
            New binding rule
          </a>
        )
      }
    >
      {dependents.length === 0 && (
        <p class="soft">{isMethod ? "Nothing: without a binding rule, each login is refused." : "Nothing"}</p>
      )}
      <ul class="acl-list">
        {dependents.slice(0, DEPENDENTS_MAX).map(({ kind, record }) => (
          <li key={idOf(record)}>
            <span class="soft">{kind?.noun}</span>
            <a href={link`acls/${kind?.part ?? ""}/${idOf(record)}`}>{titleOf(record)}</a>
          </li>
        ))}
        {dependents.length > DEPENDENTS_MAX && <li>and {dependents.length - DEPENDENTS_MAX} more</li>}
      </ul>
    </Section>
  );
}

function TokenFacts({ record }: { record: AclRecord }) {
  const id = idOf(record);
  const expanded = useResource<AclRecord>(url`/v1/acl/token/${id}?expanded`, ["acl"]).data;
  return (
    <>
      {expanded && (
        <AllowedHere
          rules={(expanded.ExpandedPolicies ?? [])
            .filter((policy) => policy.Datacenters?.includes(datacenter) ?? true)
            .map((policy) => policy.Rules ?? "")}
        />
      )}
      <Section title="Token">
        <ValueList
          values={{
            "Accessor id": (
              <>
                <code>{id}</code> <CopyButton text={id} />
              </>
            ),
            Created: record.CreateTime && <Time at={Date.parse(record.CreateTime)} />,
            Expires: record.ExpirationTime ? <Time at={Date.parse(record.ExpirationTime)} /> : "never",
            "Login by": record.AuthMethod && (
              <a href={link`acls/auth-methods/${record.AuthMethod}`}>{record.AuthMethod}</a>
            ),
            Valid: record.Local ? `only in ${datacenter}` : "",
            Used: id === ANONYMOUS ? "by requests without a token" : "",
          }}
        />
      </Section>
    </>
  );
}
