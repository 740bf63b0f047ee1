import type { ComponentChildren } from "preact";

import { adviceOf, type ApiError, type MissingRight } from "../core/api-error";
import type { ReplyInfo } from "../core/api";
import { clock, count, names } from "../core/format";
import type { Resource } from "../core/resource";
import { isSignedOut } from "../core/session";
import { openSignIn } from "../core/sign-in";
import { CommandBlock } from "./code";
import { Icon } from "./icon";

/** The message to show when a list is empty. */
export interface EmptyState {
  /** Heading of the message, such as "No services yet". */
  title: string;
  text?: string;
  /** A command that creates the first item. */
  command?: string;
}

interface LoadedDataProps<T> {
  of: Resource<T>;
  /** Message to show if the list is empty or the resource is not found. */
  empty?: EmptyState;
  children: (data: T) => ComponentChildren;
}

/**
 * Renders a resource in each of its states: loading, denied, failed, empty, filtered by ACLs, incomplete, and
 * stale.
 *
 * `<LoadedData of={nodes} empty={{ title: "No nodes yet" }}>{(rows) => <DataTable … />}</LoadedData>`
 */
export function LoadedData<T>({ of: resource, empty, children }: LoadedDataProps<T>) {
  const { data, error, info, staleSince, at } = resource;
  // Some endpoints, such as the key list, respond with 404 instead of an empty list.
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

/**
 * Shows the message for an empty list, or a different message if ACLs may be hiding rows. `info` is the metadata of
 * the response.
 */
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
  /** Retries the request. The retry button is hidden if the request may already have been applied. */
  onRetry?: () => void;
  /** Reloads the data after a write that conflicted or has an unknown outcome. */
  onLook?: () => void;
}

/** Shows the cause of a failed request and the available recovery actions. */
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

/** Formats a permission for use in a sentence, such as "`key:read` on `app/`". */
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

/** Shows the missing permission in place of a button that the token cannot use. */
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

/** Describes which agents have reported. Every response with data collected from agents includes these fields. */
export interface ReportCoverage {
  /** Node counts and names. `Pending` lists the nodes whose first checks have not finished. */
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
