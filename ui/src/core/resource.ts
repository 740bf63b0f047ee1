/**
 * Caches API data and keeps it up to date.
 *
 * `useResource("/v1/catalog/nodes", ["nodes"])` reads the path once for all components that use it, and reloads it
 * when a topic changes. If a reload fails, the previous data is kept along with its timestamp and the error.
 * `LoadedData` renders all of these states.
 */
import { signal, type Signal } from "@preact/signals";
import { useEffect, useRef } from "preact/hooks";

import { inNamespace } from "./namespace";
import { read, readPages, type ReplyInfo } from "./api";
import type { ApiError } from "./api-error";
import { lastDataAt, subscribe, type LiveTopic } from "./live";
import { token } from "./session";

export interface ResourceState<T> {
  /** The last successful response, or `undefined` if there is none. */
  data: T | undefined;
  info: ReplyInfo | undefined;
  /** Time at which `data` arrived, in Unix milliseconds. */
  at: number;
  /** Error of the last read, or `undefined` if it succeeded. */
  error: ApiError | undefined;
  /** Time since which reads have been failing or no leader has been known, or 0 if the data is current. */
  staleSince: number;
  isLoading: boolean;
}

export interface Resource<T> extends ResourceState<T> {
  /** Reloads the data immediately, for example after a write. */
  reload: () => void;
}

interface ResourceOptions {
  /** Minimum interval between reloads. Use it for large responses. */
  atMostEveryMillis?: number;
  /** Keeps showing the data of the previous path until the new path has loaded. */
  keepsPrevious?: boolean;
  /** Reads a list in pages, up to this number of rows. `info.nextToken` is set if more rows exist. */
  rows?: number;
}

/** Maximum number of unused resources to keep cached, so that navigating back shows data immediately. */
const IDLE_MAX = 40;

const initial = { data: undefined, info: undefined, at: 0, error: undefined, staleSince: 0, isLoading: true };

class CachedResource {
  readonly state: Signal<ResourceState<unknown>> = signal(initial);
  users = 0;
  private isReading = false;
  private isOutdated = false;
  private timer: ReturnType<typeof setTimeout> | undefined;
  private readAt = -Infinity;

  constructor(
    private readonly path: string,
    private readonly rows?: number,
  ) {}

  /** Subscribes to the topics until the returned function is called. */
  use(topics: readonly LiveTopic[], everyMillis: number): () => void {
    this.users += 1;
    // Reload for the first subscriber, because an unused resource receives no change notifications.
    if (this.users === 1) this.reload();
    const unsubscribe = subscribe(topics, () => this.reloadLater(everyMillis));
    return () => {
      this.users -= 1;
      unsubscribe();
    };
  }

  readonly reload = (): void => {
    clearTimeout(this.timer);
    this.timer = undefined;
    this.isOutdated = true;
    if (!this.isReading) void this.readAll();
  };

  /** Discards the data when the token changes, because the new token may not be allowed to read it. */
  reset(): void {
    this.state.value = initial;
    this.isOutdated = true;
    if (this.users > 0) this.reload();
  }

  private reloadLater(everyMillis: number): void {
    const wait = this.readAt + everyMillis - performance.now();
    if (wait <= 0) this.reload();
    else this.timer ??= setTimeout(this.reload, wait);
  }

  private read(path: string) {
    return this.rows === undefined ? read<unknown>(path) : readPages<unknown>(path, this.rows);
  }

  private async readAll(): Promise<void> {
    this.isReading = true;
    while (this.isOutdated) {
      this.isOutdated = false;
      this.readAt = performance.now();
      const secret = token.value;
      let result = await this.read(this.path);
      // If there is no leader, fall back to a stale read.
      if (!result.ok && result.error.reason === "raft.no_leader") {
        const stale = await this.read(`${this.path}${this.path.includes("?") ? "&" : "?"}stale`);
        if (stale.ok) result = { ...stale, info: { ...stale.info, hasLeader: false } };
      }
      if (secret !== token.value) {
        this.isOutdated = true;
        continue;
      }
      const previous = this.state.value;
      const now = Date.now();
      if (result.ok) {
        lastDataAt.value = now;
        const staleSince = result.info.hasLeader ? 0 : previous.staleSince || now;
        this.state.value = {
          data: result.data,
          info: result.info,
          at: now,
          error: undefined,
          staleSince,
          isLoading: false,
        };
      } else if (result.error.kind === "not-found" || result.error.kind === "denied") {
        // Discard the data, because the resource was deleted or the token can no longer read it.
        this.state.value = { ...initial, error: result.error, isLoading: false };
      } else {
        this.state.value = {
          ...previous,
          error: result.error,
          staleSince: previous.staleSince || now,
          isLoading: false,
        };
      }
    }
    this.isReading = false;
  }
}

const resources = new Map<string, CachedResource>();
let lastToken = "";
token.subscribe((secret) => {
  if (secret === lastToken) return;
  lastToken = secret;
  for (const resource of resources.values()) resource.reset();
});

function resourceOf(path: string, rows: number | undefined): CachedResource {
  const key = `${path} ${rows ?? ""}`;
  const known = resources.get(key);
  if (known) return known;
  const idle = [...resources].filter(([, resource]) => resource.users === 0);
  for (const [old] of idle.slice(0, Math.max(0, idle.length - IDLE_MAX))) resources.delete(old);
  const resource = new CachedResource(path, rows);
  resources.set(key, resource);
  return resource;
}

/** Placeholder resource for an `undefined` path. It is never loaded. */
const nothing = new CachedResource("");

/** Loads an API path and reloads it when one of `topics` changes. Loads nothing if `path` is `undefined`. */
export function useResource<T>(
  path: string | undefined,
  topics: readonly LiveTopic[] = [],
  options: ResourceOptions = {},
): Resource<T> {
  const resource = path === undefined ? nothing : resourceOf(inNamespace(path), options.rows);
  const every = options.atMostEveryMillis ?? 0;
  useEffect(() => (resource === nothing ? undefined : resource.use(topics, every)), [resource, topics.join(), every]);
  const state = resource.state.value as ResourceState<T>;
  const previous = useRef(state);
  if (state.data !== undefined) previous.current = state;
  const isKept = options.keepsPrevious && state.data === undefined && !state.error;
  return { ...(isKept ? { ...previous.current, isLoading: true } : state), reload: resource.reload };
}

/** Reloads a resource periodically while `isOn` is set. Use it for data whose changes no topic announces. */
export function usePolling({ reload }: Resource<unknown>, isOn: boolean, everyMillis = 3_000): void {
  useEffect(() => {
    if (!isOn) return;
    const timer = setInterval(() => document.hidden || reload(), everyMillis);
    return () => clearInterval(timer);
  }, [reload, isOn, everyMillis]);
}
