/** ACL records: their kinds, API paths and display names. */
import type { EmptyState } from "../../components/loaded-data";
import { datacenter } from "../../core/datacenter";
import { names } from "../../core/format";
import { url } from "../../core/paths";

/** An ACL record of any kind. Each kind uses a subset of the fields. */
export interface AclRecord {
  ID?: string;
  /** Public id of a token. */
  AccessorID?: string;
  /** Secret of a token. The API returns it only when the token is created. */
  SecretID?: string;
  Name?: string;
  Description?: string;
  ModifyIndex?: number;
  CreateTime?: string;
  /** Grants of a token or role. */
  Policies?: readonly RecordLink[] | null;
  Roles?: readonly RecordLink[] | null;
  ServiceIdentities?: readonly { ServiceName: string }[] | null;
  NodeIdentities?: readonly { NodeName: string }[] | null;
  TemplatedPolicies?: readonly { TemplateName: string; TemplateVariables?: { name?: string; Name?: string } }[] | null;
  /** Token fields. */
  Local?: boolean;
  AuthMethod?: string;
  ExpirationTime?: string;
  ExpirationTTL?: string;
  ExpandedPolicies?: readonly AclRecord[] | null;
  /** Policy fields. */
  Rules?: string;
  Datacenters?: readonly string[] | null;
  /** Auth method fields. */
  Type?: string;
  MaxTokenTTL?: string;
  Config?: unknown;
  /** Binding rule fields. */
  Selector?: string;
  BindType?: string;
  BindName?: string;
  BindVars?: { name?: string; Name?: string };
}

interface RecordLink {
  ID?: string;
  Name: string;
}

/** A kind of ACL record. Each kind has its own list page. */
export interface RecordKind {
  /** Path segment in UI URLs and in the API's list endpoint. */
  part: "tokens" | "policies" | "roles" | "auth-methods" | "binding-rules";
  title: string;
  noun: string;
  /** Kinds of records that can depend on this kind, each with the query parameter that filters their list. */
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

/** Returns the API path of a record. Without an id, returns the path for creating a record. */
export const recordPath = ({ noun }: RecordKind, id = "") =>
  url`/v1/acl/${noun.replace(" ", "-")}${{ encoded: id && "/" }}${id}`;

/** Returns the display name of a record. */
export function titleOf(record: AclRecord): string {
  if (record.BindType) return `${record.AuthMethod ?? ""}: ${bindingText(record)}`;
  if (record.Name !== undefined) return record.Name;
  return record.Description?.trim() ? record.Description : `Token ${idOf(record).slice(0, 8)}`;
}

/** Ways to grant permissions to a token or role. Binding rules select one of them with `BindType`. */
export const GRANTS = [
  { field: "Policies", noun: "policy", bindType: "policy", list: "/v1/acl/policies" },
  { field: "Roles", noun: "role", bindType: "role", list: "/v1/acl/roles" },
  { field: "ServiceIdentities", noun: "service", bindType: "service", list: "/v1/catalog/services" },
  { field: "NodeIdentities", noun: "node", bindType: "node", list: "/v1/catalog/nodes" },
  { field: "TemplatedPolicies", noun: "template", bindType: "templated-policy", list: "/v1/acl/templated-policies" },
] as const;

/** Describes what a binding rule grants at login, such as `service web`. */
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

/**
 * Adds a grant to a record. `text` is the name of the grant. For a template, it is the template name, a space, and
 * the value of the `Name` variable.
 */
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

/** Describes the grants of a token or role, such as `policy deploy and service web`. */
export function grantsText(record: AclRecord): string {
  return names(
    GRANTS.flatMap(({ field, noun }) => (record[field] ?? []).map((grant) => `${noun} ${grantName(grant)}`)),
    4,
  );
}

/** Fields that are omitted when a record is copied. */
const OWN_FIELDS = new Set(["ID", "AccessorID", "SecretID", "CreateTime", "ModifyIndex", "ExpirationTime"]);

/** Returns a copy of a record that can be saved as a new record. */
export function copyOf(record: AclRecord): AclRecord {
  const copy = Object.fromEntries(Object.entries(record).filter(([field]) => !OWN_FIELDS.has(field))) as AclRecord;
  return record.Name ? { ...copy, Name: `${record.Name.replace(/\W/g, "-")}-copy` } : copy;
}

/** An error in policy rules, parsed from an agent message such as `2:11: Invalid service policy: …`. */
export interface RulesProblem {
  line: number;
  column: number;
  text: string;
}

export function rulesProblem(message: string): RulesProblem | undefined {
  const [, line, column, text] = /(\d+):(\d+): (.*)/s.exec(message) ?? [];
  return text ? { line: Number(line), column: Number(column), text } : undefined;
}

/** Returns whether the record is a built-in policy, whose rules cannot be changed. */
export const isBuiltIn = (record: AclRecord) =>
  record.Rules !== undefined && (record.ID ?? "").startsWith("00000000-0000-0000-0000-0000000000");

/** Splits the warnings header of a policy. The browser joins its values with commas, which warnings also contain. */
export function rulesWarnings(header: string): string[] {
  return header.split(/(?:^|, )Rules: /).filter(Boolean);
}
