/**
 * Checks the token's permissions, so that a screen can show the missing permission instead of a button that would
 * fail.
 */
import { signal } from "@preact/signals";
import { useEffect } from "preact/hooks";

import { write } from "./api";
import type { MissingRight } from "./api-error";
import { namespaceOf } from "./namespace";
import { DEFAULT_NAMESPACE } from "./service-name";
import { settings } from "./settings";
import { token } from "./session";

/** Cached authorization results, keyed by permission and resource name. The cache is cleared when the token changes. */
const decisions = signal<ReadonlyMap<string, boolean>>(new Map());
token.subscribe(() => (decisions.value = new Map()));

const wanted = new Map<string, MissingRight & { namespace: string }>();
let timer: ReturnType<typeof setTimeout> | undefined;

/** Maximum number of permissions checked in one request. */
const RIGHTS_MAX = 64;

/**
 * Returns the permission if the token lacks it, as in `useMissingRight("key:write", "app/limits")`. Until the check
 * completes, the permission is assumed to be granted. This is safe because the agent enforces ACLs on every
 * request.
 */
export function useMissingRight(right: string, name = ""): MissingRight | undefined {
  const namespace = /^(service|intention):/.test(right) ? namespaceOf(name) : DEFAULT_NAMESPACE;
  const key = `${right} ${namespace} ${name}`;
  const secret = token.value;
  useEffect(() => {
    if (!settings.aclsEnabled || decisions.value.has(key)) return;
    wanted.set(key, { right, name, namespace });
    timer ??= setTimeout(() => void decide(), 0);
  }, [key, secret]);
  return decisions.value.get(key) === false ? { right, name } : undefined;
}

async function decide(): Promise<void> {
  timer = undefined;
  const batch = [...wanted].slice(0, RIGHTS_MAX);
  for (const [key] of batch) wanted.delete(key);
  if (wanted.size > 0) timer = setTimeout(() => void decide(), 0);
  const body = batch.map(([, { right, name, namespace }]) => {
    const [Resource = "", Access = ""] = right.split(":");
    if (namespace === DEFAULT_NAMESPACE) return { Resource, Access, Segment: name };
    // The agent would read the key `shop/db` as the name of a service in `default`.
    return { Resource, Access, Segment: name.slice(namespace.length + 1), Namespace: namespace };
  });
  const secret = token.value;
  const result = await write<{ Allow: boolean }[]>("POST", "/v1/internal/acl/authorize", { body });
  if (!result.ok || secret !== token.value) return;
  const next = new Map(decisions.value);
  batch.forEach(([key], index) => next.set(key, result.data[index]?.Allow ?? true));
  decisions.value = next;
}
