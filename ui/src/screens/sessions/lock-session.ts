/** Describes the end conditions and creation time of lock sessions. */
import { clock, duration, moment } from "../../core/format";

/** An element of the response of `GET /v1/session/list`. */
export interface LockSession {
  ID: string;
  Name: string;
  Node: string;
  /** Lock delay in nanoseconds. */
  LockDelay: number;
  /** What happens to locked keys when the session ends: `release` or `delete`. */
  Behavior: string;
  /** A duration such as `30s`, or empty if the session needs no renewal. */
  TTL: string;
  NodeChecks: readonly string[] | null;
  ServiceChecks: readonly { ID: string }[] | null;
  CreateIndex: number;
}

/** Id of the built-in check that fails when the node fails. */
const NODE_CHECK = "serfHealth";

export const sessionName = (session: LockSession) => session.Name || session.ID.slice(0, 8);

/** Describes the conditions that end a session automatically. */
export function endsText({ TTL, Node, NodeChecks, ServiceChecks }: LockSession): string {
  const checks = [...(NodeChecks ?? []), ...(ServiceChecks ?? []).map((check) => check.ID)];
  const causes = checks.map((check) => (check === NODE_CHECK ? `${Node} fails` : `the check ${check} fails`));
  // Reformat a TTL given in seconds, and show other units unchanged.
  if (TTL) causes.unshift(`it is not renewed for ${/^\d+s$/.test(TTL) ? duration(parseInt(TTL) * 1_000) : TTL}`);
  return causes.length > 0 ? `if ${causes.join(", or ")}` : "only manually";
}

/** Describes what happens to the keys of a session when it ends. */
export function afterText({ Behavior, LockDelay }: LockSession): string {
  if (Behavior === "delete") return "its keys are deleted";
  return LockDelay > 0 ? `its locks are free after ${duration(LockDelay / 1e6)}` : "its locks are free at once";
}

/** The index and timestamp of a catalog change. */
interface TimedChange {
  Index: number;
  AtMillis: number;
}

/** If the neighbouring changes are at most this far apart, a single time is shown instead of a range. */
const EXACT_MILLIS = 90_000;

/**
 * Estimates when a record was created. The API returns only its index, so the timestamps of the neighbouring
 * changes are used. Returns an empty string if there are no changes.
 */
export function sinceText(index: number, changes: readonly TimedChange[]): string {
  const times = (isWanted: (change: TimedChange) => boolean) =>
    changes.filter(isWanted).map((change) => change.AtMillis);
  const from = Math.max(...times((change) => change.Index <= index));
  const until = Math.min(...times((change) => change.Index >= index));
  if (until - from <= EXACT_MILLIS) return moment(from);
  if (Number.isFinite(from) && Number.isFinite(until)) return `${moment(from)}–${clock(until)}`;
  return Number.isFinite(from) ? `after ${moment(from)}` : Number.isFinite(until) ? `before ${moment(until)}` : "";
}
