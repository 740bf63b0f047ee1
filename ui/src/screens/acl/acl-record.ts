/** Records of access control: their kinds, addresses and names. */
import type { EmptyState } from "../../components/loaded-data";
import { datacenter } from "../../core/datacenter";
import { names } from "../../core/format";
import { url } from "../../core/paths";

/** A record of any kind; each kind has some of the fields. */
export interface AclRecord {
  ID?: string;
  /** Public id of a token. */
  AccessorID?: string;
  /** Shown only in the answer to its creation. */
  SecretID?: string;
  Name?: string;
  Description?: string;
  ModifyIndex?: number;
  CreateTime?: string;
  /** What tokens and roles give. */
  Policies?: readonly RecordLink[] | null;
  Roles?: readonly RecordLink[] | null;
  ServiceIdentities?: readonly { ServiceName: string }[] | null;
  NodeIdentities?: readonly { NodeName: string }[] | null;
  TemplatedPolicies?: readonly { TemplateName: string; TemplateVariables?: { name?: string; Name?: string } }[] | null;
  /** Of a token. */
  Local?: boolean;
  AuthMethod?: string;
  ExpirationTime?: string;
  ExpirationTTL?: string;
  ExpandedPolicies?: readonly AclRecord[] | null;
  /** Of a policy. */
  Rules?: string;
  Datacenters?: readonly string[] | null;
  /** Of an auth method. */
  Type?: string;
  MaxTokenTTL?: string;
  Config?: unknown;
  /** Of a binding rule. */
  Selector?: string;
  BindType?: string;
  BindName?: string;
  BindVars?: { name?: string; Name?: string };
}

interface RecordLink {
  ID?: string;
  Name: string;
}

/** A kind of record, with its own list. */
export interface RecordKind {
  /** In addresses of the UI, and of the API's list. */
  part: "tokens" | "policies" | "roles" | "auth-methods" | "binding-rules";
  title: string;
  noun: string;
  /** Lists of records that depend on one of this kind, each with the parameter that selects them. */
  uses?: readonly (readonly [part: RecordKind["part"], parameter: string])[];
  empty: EmptyState;
}

export const KINDS: readonly RecordKind[] = [
  { part: "tokens", title: "Tokens", noun: "token", empty: { title: "No tokens yet", command: "weft acl bootstrap" } },
  {
    part: "policies",
    title: "Policies",
    noun: "policy",
    uses: [
      ["tokens", "policy"],
      ["roles", "policy"],
    ],
    empty: { title: "No policies yet", command: "weft acl policy create -name=deploy -rules=@deploy.hcl" },
  },
  {
    part: "roles",
    title: "Roles",
    noun: "role",
    uses: [["tokens", "role"]],
    empty: {
      title: "No roles yet",
      text: "A role gives the same policies to several tokens.",
      command: "weft acl role create -name=ops -policy-name=deploy",
    },
  },
  {
    part: "auth-methods",
    title: "Auth methods",
    noun: "auth method",
    uses: [
      ["binding-rules", "authmethod"],
      ["tokens", "authmethod"],
    ],
    empty: {
      title: "No auth methods yet",
      text: "People and programs can log in with accounts that they already have.",
      command: "weft acl auth-method create -type=oidc -name=company -config=@company.json",
    },
  },
  {
    part: "binding-rules",
    title: "Binding rules",
    noun: "binding rule",
    empty: {
      title: "No binding rules yet",
      text: "They determine what a login may do. Without one, each login is refused.",
      command: "weft acl binding-rule create -method=company -bind-type=role -bind-name=ops",
    },
  },
];

export const idOf = (record: AclRecord) => record.AccessorID ?? record.ID ?? record.Name ?? "";

/** Path of one record in the API; without an id, for a new one. */
export const recordPath = ({ noun }: RecordKind, id = "") =>
  url`/v1/acl/${noun.replace(" ", "-")}${{ encoded: id && "/" }}${id}`;

/** The name of a record for people. */
export function titleOf(record: AclRecord): string {
  if (record.BindType) return `${record.AuthMethod ?? ""}: ${bindingText(record)}`;
  if (record.Name !== undefined) return record.Name;
  return record.Description?.trim() ? record.Description : `Token ${idOf(record).slice(0, 8)}`;
}

/** Ways to give rights to a token or role. Binding rules have them as `BindType`. */
export const GRANTS = [
  { field: "Policies", noun: "policy", bindType: "policy", list: "/v1/acl/policies" },
  { field: "Roles", noun: "role", bindType: "role", list: "/v1/acl/roles" },
  { field: "ServiceIdentities", noun: "service", bindType: "service", list: "/v1/catalog/services" },
  { field: "NodeIdentities", noun: "node", bindType: "node", list: "/v1/catalog/nodes" },
  { field: "TemplatedPolicies", noun: "template", bindType: "templated-policy", list: "/v1/acl/templated-policies" },
] as const;

/** What a binding rule gives to a login, such as `service web`. */
function bindingText({ BindType, BindName, BindVars }: AclRecord): string {
  const noun = GRANTS.find((grant) => grant.bindType === BindType)?.noun;
  return [noun, BindName, BindVars?.Name ?? BindVars?.name].filter(Boolean).join(" ");
}

export type GrantField = (typeof GRANTS)[number]["field"];
type GivenGrant =
  | RecordLink
  | { ServiceName: string }
  | { NodeName: string }
  | { TemplateName: string; TemplateVariables?: { name?: string; Name?: string } };

export function grantName(grant: GivenGrant): string {
  if ("ServiceName" in grant) return grant.ServiceName;
  if ("NodeName" in grant) return grant.NodeName;
  if ("Name" in grant) return grant.Name;
  return [grant.TemplateName, grant.TemplateVariables?.Name ?? grant.TemplateVariables?.name].filter(Boolean).join(" ");
}

/** Adds a grant to a record; `text` is its name, for a template followed by a space and the name that it is for. */
export function withGrant(record: AclRecord, field: GrantField, text: string): AclRecord {
  const name = text.trim();
  if (name === "" || record[field]?.some((grant) => grantName(grant) === name)) return record;
  const [TemplateName = "", variable] = name.split(/\s+/, 2);
  const grant = {
    Policies: { Name: name },
    Roles: { Name: name },
    ServiceIdentities: { ServiceName: name },
    NodeIdentities: { NodeName: name, Datacenter: datacenter },
    TemplatedPolicies: { TemplateName, ...(variable && { TemplateVariables: { Name: variable } }) },
  }[field];
  return { ...record, [field]: [...(record[field] ?? []), grant] };
}

/** What a token or role gives, such as `policy deploy, service web`. */
export function grantsText(record: AclRecord): string {
  return names(
    GRANTS.flatMap(({ field, noun }) => (record[field] ?? []).map((grant) => `${noun} ${grantName(grant)}`)),
    4,
  );
}

/** Fields that a copy does not take over. */
const OWN_FIELDS = new Set(["ID", "AccessorID", "SecretID", "CreateTime", "ModifyIndex", "ExpirationTime"]);

/** A new record with the content of another one. */
export function copyOf(record: AclRecord): AclRecord {
  const copy = Object.fromEntries(Object.entries(record).filter(([field]) => !OWN_FIELDS.has(field))) as AclRecord;
  return record.Name ? { ...copy, Name: `${record.Name.replace(/\W/g, "-")}-copy` } : copy;
}

/** Position of an error in rules, in the agent's refusal: `2:11: Invalid service policy: …`. */
export interface RulesProblem {
  line: number;
  column: number;
  text: string;
}

export function rulesProblem(message: string): RulesProblem | undefined {
  const [, line, column, text] = /(\d+):(\d+): (.*)/s.exec(message) ?? [];
  return text ? { line: Number(line), column: Number(column), text } : undefined;
}

/** Policies that are part of every cluster: their rules are fixed. */
export const isBuiltIn = (record: AclRecord) =>
  record.Rules !== undefined && (record.ID ?? "").startsWith("00000000-0000-0000-0000-0000000000");
