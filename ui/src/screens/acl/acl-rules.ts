/**
 * Summarizes the permissions that policy rules grant.
 *
 * The summary is for display only, because the agent authorizes each request. It uses the agent's precedence: an
 * exact name wins over prefixes, the longest prefix wins, and the strongest access wins if several policies have a
 * rule for the same name. A matching glob rule that denies always wins, and other glob rules add access unless the
 * name is denied.
 */
import { names } from "../../core/format";
import { matchesGlob } from "./glob-pattern";

/** A parsed block: a list of names, each with a string value or a nested block. */
type RuleBlock = [name: string, value: string | RuleBlock][];

/** Matches quoted strings, comments, words and braces. All other characters in valid rules can be ignored. */
const TOKEN = /"((?:[^"\\]|\\.)*)"|(?:#|\/\/).*|\/\*[^]*?\*\/|([\w.-]+)|([{}])/g;

/**
 * Parses a block of HCL or JSON. `tokens` is in reverse order. String tokens have a leading space, which
 * distinguishes them from braces.
 */
function readBlock(tokens: string[]): RuleBlock {
  const block: RuleBlock = [];
  const readBlocks = () => {
    const entries: RuleBlock = [];
    while (tokens.at(-1) === "{") {
      tokens.pop();
      entries.push(...readBlock(tokens));
    }
    return entries;
  };
  for (let token = tokens.at(-1); token && token !== "}"; token = tokens.at(-1)) {
    // The outer braces of a JSON document are not preceded by a name.
    if (token === "{") {
      block.push(...readBlocks());
      continue;
    }
    const name = token.slice(1);
    tokens.pop();
    if (tokens.at(-1) === "{") {
      block.push([name, readBlocks()]);
    } else {
      const next = tokens.pop()?.slice(1) ?? "";
      block.push([name, tokens.at(-1) === "{" ? [[next, readBlocks()]] : next]);
    }
  }
  tokens.pop();
  return block;
}

/**
 * Returns the rules that apply to the `default` namespace: top-level rules, and rules in namespace blocks that
 * match it.
 */
function rulesOfDefault(block: RuleBlock): RuleBlock {
  return block.flatMap(([kind, value]): RuleBlock => {
    if (!kind.startsWith("namespace") || typeof value === "string") return [[kind, value]];
    const isAbout = (label: string) => (kind === "namespace" ? label === "default" : "default".startsWith(label));
    return value.flatMap(([label, rules]) => (isAbout(label) && typeof rules !== "string" ? rules : []));
  });
}

const STRENGTH = ["", "read", "list", "write", "deny"];
const stronger = (a = "", b = "") => (STRENGTH.indexOf(a) > STRENGTH.indexOf(b) ? a : b);

/** Returns the access to a service's intentions. `given` is the `intentions` setting of the service rule. */
const intentionAccess = (service = "", given = "") => given || (/read|write/.test(service) ? "read" : "deny");

/** Returns whether the names of this resource are case-sensitive. */
const isExact = (resource: string) => ["key", "key_glob", "event"].includes(resource);
const CLUSTER = ["operator", "keyring", "mesh", "peering"];
const LABELLED = ["key", "session", "agent", "event", "query"];

/** Access levels by resource and then by name. A prefix ends with `*`. Patterns are under resources such as `key_glob`. */
export type MergedRules = ReadonlyMap<string, AccessByLabel>;
type AccessByLabel = ReadonlyMap<string, string>;

/** Merges the rules of several policies. If the default policy is `allow`, names without a rule get write access. */
export function mergeRules(texts: readonly string[], isAllowedByDefault = false): MergedRules {
  const merged = new Map<string, Map<string, string>>();
  const add = (resource: string, label: string, access = "") => {
    const rules = merged.get(resource) ?? new Map<string, string>();
    merged.set(resource, rules.set(label, stronger(access, rules.get(label))));
  };
  for (const text of texts) {
    const tokens = [...text.matchAll(TOKEN)].flatMap(([, quoted, word, brace]) => {
      const written = quoted?.replace(/\\(.)/g, "$1") ?? word;
      return written === undefined ? (brace ?? []) : ` ${written}`;
    });
    for (const [kind, value] of rulesOfDefault(readBlock(tokens.reverse()))) {
      const resource = kind.toLowerCase().replace(/_prefix$/, "");
      if (typeof value === "string") {
        add(resource, "*", value.toLowerCase());
        continue;
      }
      for (const [name, body] of value) {
        if (typeof body === "string") continue;
        const setting = (wanted: string) =>
          body
            .find(([name]) => name.toLowerCase() === wanted)?.[1]
            .toString()
            .toLowerCase();
        const label = (isExact(resource) ? name : name.toLowerCase()) + (kind.length > resource.length ? "*" : "");
        add(resource, label, setting("policy"));
        if (resource === "service") add("given intention", label, setting("intentions"));
        if (resource === "service_glob")
          add("intention_glob", label, intentionAccess(setting("policy"), setting("intentions")));
      }
    }
  }
  // Each service rule implies a rule for the intentions of that service.
  for (const [label, access] of merged.get("service") ?? []) {
    add("intention", label, intentionAccess(access, merged.get("given intention")?.get(label)));
  }
  for (const resource of ["mesh", "peering"]) {
    const operator = merged.get("operator")?.get("*");
    if (operator && !merged.has(resource)) add(resource, "*", operator);
  }
  for (const resource of isAllowedByDefault ? ["service", "intention", "node", ...CLUSTER, ...LABELLED] : []) {
    if (!merged.get(resource)?.has("*")) add(resource, "*", "write");
  }
  return merged;
}

/** Returns the access level for a name: `read`, `list`, `write`, `deny`, or an empty string if no rule matches. */
export function accessTo(rules: MergedRules, resource: string, name = ""): string {
  const found = rules.get(resource);
  const wanted = isExact(resource) ? name : name.toLowerCase();
  let access = found?.get(wanted);
  for (let length = wanted.length; access === undefined && length >= 0; length--)
    access = found?.get(`${wanted.slice(0, length)}*`);
  for (const [pattern, granted] of rules.get(`${resource}_glob`) ?? [])
    if (matchesGlob(pattern, wanted, resource === "key" ? "/" : ".")) access = stronger(access, granted);
  return access ?? "";
}

/** Existing services and nodes that the rules are evaluated against. */
export interface NamesHere {
  services: readonly string[];
  nodes: readonly string[];
}

/** Describes what the rules allow, by resource category. Categories without any access are omitted. */
export function allowedHere(rules: MergedRules, here: NamesHere): Record<string, string> {
  const cluster = CLUSTER.map((resource) => [accessTo(rules, resource), resource] as const);
  const acl = accessTo(rules, "acl");
  const given = {
    ACL:
      acl === "write"
        ? "writes tokens and policies, and so can get every right"
        : acl === "read"
          ? "reads tokens and policies"
          : "",
    Services: countText(rules, "service", here.services),
    Intentions: countText(rules, "intention", here.services),
    Nodes: countText(rules, "node", here.nodes),
    Keys: labelText(rules.get("key"), "", rules.get("key_glob")),
    Sessions: labelText(rules.get("session"), "those of "),
    "Agent API": labelText(rules.get("agent"), "that of "),
    Events: labelText(rules.get("event")),
    Queries: labelText(rules.get("query")),
    Cluster: ["write", "read"]
      .flatMap((wanted) => {
        const resources = cluster.filter(([access]) => access === wanted).map(([, resource]) => resource);
        return resources.length > 0 ? [`${wanted}s ${names(resources, 4)}`] : [];
      })
      .join(", "),
  };
  return Object.fromEntries(Object.entries(given).filter(([, text]) => text !== ""));
}

/** Summarizes the access to the names in `all`, such as `reads 4 of 5, not payments; writes web`. */
function countText(rules: MergedRules, resource: string, all: readonly string[]): string {
  const may = (access: RegExp) => all.filter((name) => access.test(accessTo(rules, resource, name)));
  const [read, written] = [may(/read|write/), may(/write/)];
  const whole = (list: readonly string[]) =>
    list.length < all.length ? "" : all.length < 3 ? names(all) : `all ${all.length}`;
  if (written.length > 0 && written.length === all.length) return `writes ${whole(written)}`;
  const others = all.filter((name) => !read.includes(name));
  const except = others.length > 0 && others.length < 4 && read.length > others.length ? `, not ${names(others)}` : "";
  const parts = [
    read.length > 0 && `reads ${whole(read) || `${read.length} of ${all.length}`}${except}`,
    written.length > 0 && `writes ${names(written)}`,
  ];
  // True if the rules only grant access to names that do not exist yet.
  const levels = [resource, `${resource}_glob`].flatMap((kind) => [...(rules.get(kind)?.values() ?? [])]);
  const isWaiting = read.length === 0 && levels.some((access) => /read|write/.test(access));
  return isWaiting ? `none of the ${all.length} here` : parts.filter(Boolean).join("; ");
}

/** Summarizes rules by their labels, such as `writes app/…; reads all others; not app/license`. */
function labelText(rules: AccessByLabel = new Map(), before = "", globs: AccessByLabel = new Map()): string {
  const having = (wanted: string, all: AccessByLabel) =>
    [...all].filter(([, access]) => access === wanted).map(([label]) => label);
  const labels = (wanted: string) => [
    ...having(wanted, rules).map((label) =>
      label === "*" ? (rules.size + globs.size === 1 ? "all" : "all others") : before + label.replace(/\*$/, "…"),
    ),
    ...having(wanted, globs),
  ];
  const parts = ["write", "list", "read"].flatMap((access) =>
    labels(access).length > 0 ? [`${access}s ${names(labels(access), 6)}`] : [],
  );
  const denied = labels("deny");
  return parts.length > 0 ? [...parts, ...(denied.length > 0 ? [`not ${names(denied, 6)}`] : [])].join("; ") : "";
}
