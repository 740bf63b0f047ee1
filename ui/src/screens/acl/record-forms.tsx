import type { ComponentChildren } from "preact";

import { prettyJson } from "../../components/code";
import { Choice, TextField } from "../../components/field";
import { JsonEditor } from "../../components/json-editor";
import { link } from "../../core/router";
import { settings } from "../../core/settings";
import { useResource } from "../../core/resource";
import {
  GRANTS,
  grantName,
  isBuiltIn,
  withGrant,
  type AclRecord,
  type GrantField,
  type RecordKind,
  type RulesProblem,
} from "./acl-record";
import { RulesField } from "./rules-field";

/** Form state of a record: the edited fields, and input that has not been applied to the record yet. */
export interface RecordChanges extends AclRecord {
  /** A grant that the user has typed but not added yet. */
  pending?: { field: GrantField; text: string };
  /** JSON text of an auth method's configuration. It may be invalid. */
  configText?: string;
}

interface RecordFormProps {
  kind: RecordKind;
  record: RecordChanges;
  isNew: boolean;
  change: (changes: RecordChanges) => void;
  problem: RulesProblem | undefined;
}

const options = (values: readonly string[]) => values.map((value) => ({ value, label: value }));

/** Shows the form fields of an ACL record. */
export function RecordForm({ kind: { part }, record, isNew, change, problem }: RecordFormProps) {
  const text = (name: "Name" | "Description" | "Selector" | "MaxTokenTTL", label: string = name, hint?: string) => (
    <TextField label={label} value={record[name] ?? ""} onInput={(value) => change({ [name]: value })} hint={hint} />
  );
  return (
    <>
      {part !== "tokens" &&
        part !== "binding-rules" &&
        (isNew || part !== "auth-methods") &&
        text("Name", "Name", isNew ? "Letters, digits, - and _" : undefined)}
      {text("Description")}
      {part === "policies" && (
        <RulesField
          text={record.Rules ?? ""}
          onInput={(Rules) => change({ Rules })}
          isReadOnly={isBuiltIn(record)}
          problem={problem}
        />
      )}
      {(part === "tokens" || part === "roles") && (
        <GrantsField record={record} change={change} hasRoles={part === "tokens"} />
      )}
      {part === "tokens" && isNew && (
        <Choice
          label="Expires"
          value={record.ExpirationTTL ?? ""}
          onInput={(ExpirationTTL) => change({ ExpirationTTL })}
          options={[
            { value: "", label: "never" },
            { value: "1h", label: "after an hour" },
            { value: "8h", label: "after 8 hours" },
            { value: "24h", label: "after a day" },
          ]}
        />
      )}
      {part === "auth-methods" && (
        <MethodFields
          record={record}
          isNew={isNew}
          change={change}
          lifetime={text("MaxTokenTTL", "Tokens expire after", "Such as 8h; at most 24h")}
        />
      )}
      {part === "binding-rules" && (
        <BindingFields
          record={record}
          isNew={isNew}
          change={change}
          selector={text("Selector", "For logins with", "Such as value.team == ops; empty: all")}
        />
      )}
    </>
  );
}

type PartFormProps = Pick<RecordFormProps, "record" | "change">;

/** Edits the policies, roles and identities of a token or role. */
function GrantsField({ record, change, hasRoles }: PartFormProps & { hasRoles: boolean }) {
  const { field, text } = record.pending ?? { field: "Policies", text: "" };
  const kinds = GRANTS.filter((grant) => hasRoles || grant.field !== "Roles");
  const names = useNames(GRANTS.find((grant) => grant.field === field)?.list);
  return (
    <fieldset class="acl-grants">
      <legend>Gives the rights of</legend>
      <ul class="acl-list">
        {kinds.flatMap(({ field, noun }) =>
          (record[field] ?? []).map((grant) => {
            const name = grantName(grant);
            const id = "ID" in grant ? grant.ID : undefined;
            return (
              <li key={`${noun} ${name}`}>
                <span class="soft">{noun}</span>
                {id ? <a href={link`acls/${field.toLowerCase()}/${id}`}>{name}</a> : <b>{name}</b>}
                <button
                  type="button"
                  class="plain"
                  aria-label={`Remove ${noun} ${name}`}
                  onClick={() => change({ [field]: record[field]?.filter((other) => other !== grant) })}
                >
                  Remove
                </button>
              </li>
            );
          }),
        )}
      </ul>
      <form
        onSubmit={(event) => {
          event.preventDefault();
          change({ ...withGrant(record, field, text), pending: { field, text: "" } });
        }}
      >
        <Choice
          label="Kind"
          value={field}
          onInput={(field) => change({ pending: { field: field as GrantField, text } })}
          options={kinds.map(({ field, noun }) => ({ value: field, label: noun }))}
        />
        <TextField label="Name" value={text} onInput={(text) => change({ pending: { field, text } })} options={names} />
        <button type="submit" class="button">
          Add
        </button>
      </form>
      <p class="soft">{HINTS[field]}</p>
    </fieldset>
  );
}

const HINTS: Record<GrantField, string> = {
  Policies: "",
  Roles: "",
  ServiceIdentities: "Registers this service and its sidecar proxy, and finds all others.",
  NodeIdentities: "For the agent of this machine.",
  TemplatedPolicies: "The template, a space, and the name that it is for, as in builtin/service web.",
};

/** Fetches names for autocompletion. The response is either a list of records or an object keyed by name. */
function useNames(path: string | undefined): string[] {
  const { data } = useResource<{ Name?: string; Node?: string }[] | Record<string, unknown>>(path);
  return Array.isArray(data) ? data.map((row) => row.Name ?? row.Node ?? "") : Object.keys(data ?? {});
}

const callback = () => `${window.location.origin}${settings.contentPath}oidc/callback`;

/** Minimal configuration template for each type of auth method. */
const CONFIGS: Record<string, () => unknown> = {
  oidc: () => ({
    OIDCDiscoveryURL: "",
    OIDCClientID: "",
    OIDCClientSecret: "",
    AllowedRedirectURIs: [callback()],
    ClaimMappings: { team: "team" },
  }),
  jwt: () => ({ JWKSURL: "", BoundAudiences: [""], ClaimMappings: { project: "project" } }),
  kubernetes: () => ({ Host: "", CACert: "", ServiceAccountJWT: "" }),
  "aws-iam": () => ({ BoundIAMPrincipalARNs: [""], ServerIDHeaderValue: "" }),
};

export const configText = (record: RecordChanges) =>
  record.configText ?? prettyJson(record.Config ?? CONFIGS[record.Type ?? "oidc"]?.());

function MethodFields({
  record,
  isNew,
  change,
  lifetime,
}: PartFormProps & { isNew: boolean; lifetime: ComponentChildren }) {
  return (
    <>
      {isNew && (
        <Choice
          label="Type"
          value={record.Type ?? "oidc"}
          onInput={(Type) => change({ Type })}
          options={options(Object.keys(CONFIGS))}
        />
      )}
      {lifetime}
      <JsonEditor
        label="Configuration"
        text={configText(record)}
        onInput={(configText) => change({ configText })}
        rows={12}
      />
    </>
  );
}

function BindingFields({
  record,
  isNew,
  change,
  selector,
}: PartFormProps & { isNew: boolean; selector: ComponentChildren }) {
  const methods = useNames("/v1/acl/auth-methods");
  const type = record.BindType ?? "role";
  const names = useNames(GRANTS.find((grant) => grant.bindType === type)?.list);
  return (
    <>
      {isNew && (
        <Choice
          label="Auth method"
          value={record.AuthMethod ?? ""}
          onInput={(AuthMethod) => change({ AuthMethod })}
          options={[{ value: "", label: "Choose one" }, ...options(methods)]}
        />
      )}
      {selector}
      <Choice
        label="Gives the rights of a"
        value={type}
        onInput={(BindType) => change({ BindType })}
        options={GRANTS.map(({ bindType, noun }) => ({ value: bindType, label: noun }))}
      />
      <TextField
        label="With the name"
        value={record.BindName ?? ""}
        onInput={(BindName) => change({ BindName })}
        options={names}
        hint="It may have values of the login, as in ${value.team}"
      />
      {type === "templated-policy" && (
        <TextField
          label="Name in the template"
          value={record.BindVars?.Name ?? record.BindVars?.name ?? ""}
          onInput={(Name) => change({ BindVars: { Name } })}
        />
      )}
    </>
  );
}
