/** Config entries: their kinds, JSON text, summaries and warnings. */
import type { MissingRight } from "../../core/api-error";
import { count } from "../../core/format";
import { namespaceOf } from "../../core/namespace";
import { DEFAULT_NAMESPACE, keyIn, nameMembers, withoutKeys } from "../../core/service-name";

/** An entry as the API returns it. The other fields depend on the kind. */
export interface ConfigEntry {
  readonly Kind: string;
  readonly Name: string;
  readonly Meta?: Readonly<Record<string, string>> | null;
  readonly ModifyIndex?: number;
  readonly [field: string]: unknown;
}

export interface EntryKind {
  /** Description of what this kind configures. Absent for kinds that have no description in the UI. */
  does?: string;
  /** ACL resource whose `write` permission is required to change entries of this kind. */
  resource: "service" | "intention" | "mesh" | "operator";
  /** The required name, for kinds that have a single entry. */
  fixedName?: string;
  /** Initial fields of a new entry. */
  example?: object;
}

const other: EntryKind = { resource: "mesh" };

/** All entry kinds, in the order in which a service typically needs them. */
export const ENTRY_KINDS: Readonly<Record<string, EntryKind>> = {
  "service-defaults": {
    does: "Protocol, timeouts and limits of a service",
    resource: "service",
    example: { Protocol: "http" },
  },
  "service-resolver": {
    does: "Versions of a service, failover and redirects",
    resource: "service",
    example: { Subsets: { v1: { Filter: "Service.Meta.version == v1" } } },
  },
  "service-splitter": {
    does: "Shares of the requests for each version",
    resource: "service",
    example: { Splits: [{ Weight: 100 }] },
  },
  "service-router": {
    does: "Routes by path, method and header",
    resource: "service",
    example: { Routes: [{ Match: { HTTP: { PathPrefix: "/reports" } }, Destination: { RequestTimeout: "60s" } }] },
  },
  "service-intentions": {
    does: "Services that may call a service",
    resource: "intention",
    example: { Sources: [{ Name: "*", Action: "allow" }] },
  },
  "proxy-defaults": {
    does: "Defaults of all proxies",
    resource: "mesh",
    fixedName: "global",
    example: { Config: { protocol: "http" } },
  },
  mesh: { does: "Settings of the whole mesh", resource: "mesh", fixedName: "mesh" },
  "jwt-provider": other,
  "exported-services": { ...other, fixedName: "default" },
  "ingress-gateway": other,
  "terminating-gateway": other,
  "api-gateway": other,
  "http-route": other,
  "tcp-route": other,
  "inline-certificate": other,
  "file-system-certificate": other,
  "acme-certificate": other,
  "kv-history": {
    does: "Earlier versions of the keys below a prefix",
    resource: "operator",
    example: { Prefix: "app/", MaxVersions: 10, MaxAge: "720h" },
  },
};

export interface EntryName {
  kind: string;
  name: string;
}

/** Returns the permission required to write an entry. */
export function writeRight({ kind, name }: EntryName): MissingRight {
  const { resource } = ENTRY_KINDS[kind] ?? other;
  return { right: `${resource}:write`, name: resource === "service" || resource === "intention" ? name : "" };
}

/** Returns a warning if another tool writes the entry, and may therefore overwrite a change. */
export function ownerWarnings(entry: ConfigEntry | undefined): string[] {
  const { "weft-applied-by": set, "weft-resource": resource, "external-source": source } = entry?.Meta ?? {};
  const owner =
    source === "kubernetes"
      ? `Kubernetes${resource ? ` (${resource})` : ""}`
      : set === "container-labels"
        ? "container labels"
        : set && `weft apply (${set})`;
  if (!entry || !owner) return [];
  return [`${entry.Kind} ${entry.Name} is managed by ${owner}. Make the change there too, or it can be overwritten.`];
}

/** Returns the entry without the fields that the servers compute. */
export function withoutComputed(entry: ConfigEntry): ConfigEntry {
  const { Kind, Name, ...fields } = entry;
  const rest = Object.entries(fields).filter(([name]) => !["CreateIndex", "ModifyIndex", "Hash"].includes(name));
  const written: ConfigEntry = { Kind, Name, ...Object.fromEntries(rest) };
  if (Kind !== "service-intentions" || !Array.isArray(entry.Sources)) return written;
  const sources = (entry.Sources as Record<string, unknown>[]).map((source) => ({
    ...source,
    Precedence: undefined,
    Type: undefined,
  }));
  return { ...written, Sources: sources };
}

export function entryText(entry: ConfigEntry): string {
  return JSON.stringify(withoutKeys(withoutComputed(entry)), null, 2);
}

/** Returns the initial text of a new entry. `prefix` replaces the example prefix of a `kv-history` entry. */
export function exampleText(kind: string, name: string, prefix = ""): string {
  const named = namespaceOf(name) === DEFAULT_NAMESPACE ? { Name: name } : withoutKeys(nameMembers(name));
  const given = kind === "kv-history" && prefix !== "" && { Prefix: prefix };
  return JSON.stringify({ Kind: kind, ...named, ...ENTRY_KINDS[kind]?.example, ...given }, null, 2);
}

/** Fields used by `entrySummary`. The agent has already validated them. */
interface SummarizedFields {
  Protocol?: string;
  Config?: { protocol?: string } | null;
  Splits?: readonly { Weight?: number; Service?: string; ServiceSubset?: string }[];
  Subsets?: object | null;
  Redirect?: { Service?: string; ServiceSubset?: string } | null;
  Routes?:
    | readonly { Match?: { HTTP?: { PathExact?: string; PathPrefix?: string; PathRegex?: string } | null } | null }[]
    | null;
  Sources?: readonly { Name: string }[] | null;
  Prefix?: string;
  MaxVersions?: number;
  Disabled?: boolean;
}

/** Returns a short summary of an entry, such as `80 % v1, 20 % v2`. */
export function entrySummary(entry: ConfigEntry): string {
  const { Protocol, Config, Splits, Subsets, Redirect, Routes, Sources } = entry as SummarizedFields;
  if (entry.Kind === "kv-history") return historySummary(entry as SummarizedFields);
  if (Splits)
    return Splits.map((split) => `${split.Weight ?? 0} % ${split.ServiceSubset ?? split.Service ?? entry.Name}`).join(
      ", ",
    );
  if (Redirect) return `redirects to ${Redirect.Service ?? Redirect.ServiceSubset ?? ""}`;
  if (Subsets) return Object.keys(Subsets).join(", ");
  if (Routes)
    return Routes.map(
      ({ Match }) => Match?.HTTP?.PathExact ?? Match?.HTTP?.PathPrefix ?? Match?.HTTP?.PathRegex ?? "others",
    ).join(", ");
  if (Sources) return `callers ${Sources.map((source) => source.Name).join(", ")}`;
  return Protocol ?? Config?.protocol ?? "";
}

function historySummary({ Prefix = "", MaxVersions, Disabled }: SummarizedFields): string {
  const kept = Disabled ? "no history" : MaxVersions ? count(MaxVersions, "version") : "history";
  return `${kept} of ${Prefix === "" ? "all keys" : `${Prefix}…`}`;
}

/**
 * Returns an error message if the kind or name in `text` differs from the entry being edited. Returns `undefined`
 * if they match or if `text` is not valid JSON.
 */
export function addressProblem(text: string, kind: string, name: string): string | undefined {
  let entry: Partial<ConfigEntry> | null;
  try {
    entry = JSON.parse(text) as Partial<ConfigEntry> | null;
  } catch {
    return undefined;
  }
  // Match field names case-insensitively, as the agent does.
  const field = (wanted: string) => Object.entries(entry ?? {}).find(([key]) => key.toLowerCase() === wanted)?.[1];
  const [writtenKind = kind, writtenName = name] = [field("kind"), field("name")];
  if (writtenKind === kind && typeof writtenName === "string" && keyIn(field("namespace"), writtenName) === name)
    return undefined;
  return `This page saves ${kind} ${name} only. Create an entry with the other kind or name instead.`;
}

/** Splits the warnings header of a list response into the warnings of each entry, keyed by `kind/name`. */
export function problemsByEntry(warnings: string, entries: readonly ConfigEntry[]): Map<string, string[]> {
  const problems = new Map<string, string[]>();
  const kinds = [...new Set(entries.map((entry) => entry.Kind))].join("|");
  for (const warning of warnings.split(new RegExp(`, (?=(?:${kinds}) |and \\d+ more$)`))) {
    const found = entries.find(({ Kind, Name }) =>
      [":", " has no effect"].some((next) => warning.startsWith(`${Kind} ${Name}${next}`)),
    );
    if (!found) continue;
    const key = `${found.Kind}/${found.Name}`;
    problems.set(key, [...(problems.get(key) ?? []), problemText(warning, `${found.Kind} ${found.Name}`)]);
  }
  return problems;
}

/** Removes the leading entry name from a warning, leaving text such as `Expose has no effect: …`. */
export function problemText(warning: string, subject: string): string {
  const text = warning.startsWith(subject) ? warning.slice(subject.length).replace(/^:? /, "") : warning;
  return text.charAt(0).toUpperCase() + text.slice(1);
}

/**
 * Returns whether `whole` recursively contains every value in `part`. Equality would be too strict, because the
 * servers add defaults to a saved entry.
 */
export function isPartOf(part: unknown, whole: unknown): boolean {
  if (typeof part !== "object" || part === null) return part === whole;
  if (typeof whole !== "object" || whole === null) return false;
  return Object.entries(part).every(([name, value]) => isPartOf(value, (whole as Record<string, unknown>)[name]));
}
