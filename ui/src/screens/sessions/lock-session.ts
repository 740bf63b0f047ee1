/** Sessions, which hold locks: what ends them, and since when they exist. */
import { clock, duration, moment } from "../../core/format";

/** `GET /v1/session/list` */
export interface LockSession {
  ID: string;
  Name: string;
  Node: string;
  /** In nanoseconds. */
  LockDelay: number;
  /** What happens to the keys: `release` or `delete`. */
  Behavior: string;
  /** As `30s`; empty: it needs no renewal. */
  TTL: string;
  NodeChecks: readonly string[] | null;
  ServiceChecks: readonly { ID: string }[] | null;
  CreateIndex: number;
}

/** Check of the cluster itself: it fails when the node does. */
const NODE_CHECK = "serfHealth";

export const sessionName = (session: LockSession) => session.Name || session.ID.slice(0, 8);

/** What ends a session by itself. */
export function endsText({ TTL, Node, NodeChecks, ServiceChecks }: LockSession): string {
  const checks = [...(NodeChecks ?? []), ...(ServiceChecks ?? []).map((check) => check.ID)];
  const causes = checks.map((check) => (check === NODE_CHECK ? `${Node} fails` : `the check ${check} fails`));
  // Seconds are the usual unit; others stay as they were written.
  if (TTL) causes.unshift(`it is not renewed for ${/^\d+s$/.test(TTL) ? duration(parseInt(TTL) * 1_000) : TTL}`);
  return causes.length > 0 ? `if ${causes.join(", or ")}` : "only manually";
}

/** What becomes of its keys when a session ends. */
export function afterText({ Behavior, LockDelay }: LockSession): string {
  if (Behavior === "delete") return "its keys are deleted";
  return LockDelay > 0 ? `its locks are free after ${duration(LockDelay / 1e6)}` : "its locks are free at once";
}

/** A change of the catalog, with its time. */
interface TimedChange {
  Index: number;
  AtMillis: number;
}

/** Longest distance between two changes that counts as one point in time. */
const EXACT_MILLIS = 90_000;

/**
 * When a record was created. The API has only its index, which lies between those of changes with a time. Empty: not known.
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
