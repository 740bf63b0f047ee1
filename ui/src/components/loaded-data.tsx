import type { ComponentChildren } from "preact";

import { adviceOf, type ApiError, type MissingRight } from "../core/api-error";
import type { ReplyInfo } from "../core/api";
import { clock, count, names } from "../core/format";
import type { Resource } from "../core/resource";
import { isSignedOut } from "../core/session";
import { openSignIn } from "../core/sign-in";
import { CommandBlock } from "./code";
import { Icon } from "./icon";

/** What stands where nothing is yet. */
export interface EmptyState {
  /** Such as "No services yet". */
  title: string;
  text?: string;
  /** A command that makes the first one. */
  command?: string;
}

interface LoadedDataProps<T> {
  of: Resource<T>;
  /** Shown instead of an empty list, or if there is nothing at this path. */
  empty?: EmptyState;
  children: (data: T) => ComponentChildren;
}

/**
 * Shows data in every state that it can have: loading, denied, failed, empty, with hidden rows, incomplete, and out of date.
 *
 * `<LoadedData of={nodes} empty={{ title: "No nodes yet" }}>{(rows) => <DataTable … />}</LoadedData>`
 */
export function LoadedData<T>({ of: resource, empty, children }: LoadedDataProps<T>) {
  const { data, error, info, staleSince, at } = resource;
  // Some lists, such as that of keys, are not found when they are empty.
  if (data === undefined && error?.kind === "not-found" && empty) return <EmptyList {...empty} />;
  if (data === undefined) return error ? <ErrorMessage error={error} onRetry={resource.reload} /> : <Loading />;
  const isEmpty = Array.isArray(data) && data.length === 0;
  return (
    <>
      {staleSince > 0 && <StaleNotice since={staleSince} at={at} error={error} />}
      <PartialNotice data={data} />
      {info?.isFiltered && !(isEmpty && empty && isSignedOut()) && <HiddenNotice rows={info.hiddenRows} />}
      {isEmpty && empty ? <EmptyList {...empty} info={info} /> : children(data)}
    </>
  );
}

export function Loading() {
  return (
    <p class="loading" role="status">
      Loading…
    </p>
  );
}

export function EmptyMessage({ title, text, command }: EmptyState) {
  return (
    <div class="message">
      <h2>{title}</h2>
      {text && <p>{text}</p>}
      {command && <CommandBlock text={command} />}
    </div>
  );
}

/** Stands for a list without rows. It says that there are none only if none can be hidden. `info`: of the answer. */
export function EmptyList({ info, ...empty }: EmptyState & { info?: ReplyInfo | undefined }) {
  if (isSignedOut()) {
    return (
      <div class="message">
        <h2>Nothing is visible without a token</h2>
        <button type="button" class="button" onClick={openSignIn}>
          Sign in…
        </button>
      </div>
    );
  }
  return info?.isFiltered ? (
    <EmptyMessage title="Nothing that your token may read" text={empty.text} />
  ) : (
    <EmptyMessage {...empty} />
  );
}

interface ErrorMessageProps {
  error: ApiError;
  /** Repeats the request. Not offered if it was perhaps executed. */
  onRetry?: () => void;
  /** Reads the data again, after a write that was perhaps executed, or that came too late. */
  onLook?: () => void;
}

/** A request that failed, with its cause and what can be done. */
export function ErrorMessage({ error, onRetry, onLook }: ErrorMessageProps) {
  if (error.kind === "denied") return <DeniedMessage error={error} />;
  const title = {
    "not-found": "Not found",
    "unknown-outcome": "The change may have been saved. Check before you try again.",
    conflict: "It was changed in the meantime",
    unavailable: "The cluster is unavailable",
    unreachable: "This agent does not respond",
    invalid: "The agent rejected the request",
    failed: "The request failed",
  }[error.kind];
  return (
    <div class="message" role="alert">
      <h2>
        <Icon kind={error.kind === "not-found" ? "unknown" : "warning"} />
        {title}
      </h2>
      <p>{error.text}</p>
      {error.reason && (
        <p class="soft">
          <code>weft explain {error.reason}</code> describes this error.
        </p>
      )}
      {onRetry && !["not-found", "unknown-outcome", "conflict"].includes(error.kind) && (
        <button type="button" class="button" onClick={onRetry}>
          Try again
        </button>
      )}
      {onLook && ["unknown-outcome", "conflict"].includes(error.kind) && (
        <button type="button" class="button" onClick={onLook}>
          Look again
        </button>
      )}
    </div>
  );
}

function DeniedMessage({ error }: { error: ApiError }) {
  const advice = adviceOf(error);
  return (
    <div class="message" role="alert">
      <h2>
        <Icon kind="refused" />
        {error.missing ? <>Your token lacks {rightText(error.missing)}</> : "Your token may not see this"}
      </h2>
      <p>{error.missing ? advice : error.text}</p>
      <button type="button" class="button" onClick={openSignIn}>
        Sign in…
      </button>
    </div>
  );
}

/** A right in a sentence: `key:read` on `app/`. */
function rightText({ right, name }: MissingRight) {
  return (
    <>
      <code>{right}</code>
      {name && (
        <>
          {" "}
          on <code>{name}</code>
        </>
      )}
    </>
  );
}

/** Stands for a button that the token cannot use. */
export function MissingRightNote({ missing }: { missing: MissingRight }) {
  return <span class="soft">Needs {rightText(missing)}</span>;
}

function StaleNotice({ since, at, error }: { since: number; at: number; error: ApiError | undefined }) {
  const cause =
    !error || error.reason === "raft.no_leader"
      ? `No leader since ${clock(since, true)}`
      : error.text.replace(/\.$/, "");
  return (
    <p class="banner" role="status">
      <Icon kind="warning" />
      {cause}. {error ? `Shown as of ${clock(at, true)}.` : "Showing the last state that this agent received."}
    </p>
  );
}

function HiddenNotice({ rows }: { rows: number }) {
  return (
    <p class="banner quiet">
      {rows > 0 ? `${count(rows, "more row")} that your token may not read.` : "Your token may not read all rows."}{" "}
      <button type="button" class="plain" onClick={openSignIn}>
        Sign in…
      </button>
    </p>
  );
}

/** Which agents have reported; part of each answer with observations. */
export interface ReportCoverage {
  /** `Pending`: their first checks have not finished. */
  Nodes?: {
    Expected: number;
    Reported: number;
    Missing?: readonly string[] | null;
    Pending?: readonly string[] | null;
  };
  Unreachable?: readonly { Server: string; Error: string }[] | null;
}

function PartialNotice({ data }: { data: unknown }) {
  if (typeof data !== "object" || data === null) return null;
  const { Nodes, Unreachable } = data as ReportCoverage;
  const missing = Nodes?.Missing ?? [];
  const servers = Unreachable?.map((server) => server.Server) ?? [];
  if (!Nodes || typeof Nodes.Expected !== "number" || (Nodes.Reported >= Nodes.Expected && servers.length === 0))
    return null;
  return (
    <p class="banner quiet" role="status">
      {Nodes.Reported} of {count(Nodes.Expected, "node")} have reported
      {missing.length > 0 && `; not yet ${names(missing)}`}.{servers.length > 0 && ` No answer from ${names(servers)}.`}
    </p>
  );
}
