/** Which intention decides about a call. */
import { names } from "../../core/format";
import type { TrafficCall } from "../../data/observations";
import { firstMatch } from "../../data/peer-name";

export interface IntentionPermission {
  Action: string;
  HTTP?: {
    PathExact?: string;
    PathPrefix?: string;
    PathRegex?: string;
    Methods?: readonly string[];
    Header?: readonly { Name: string }[];
  };
}

/** A row of `/v1/connect/intentions/match`. */
export interface Intention {
  ID?: string;
  SourceName: string;
  SourcePeer?: string;
  DestinationName: string;
  Description: string;
  /** Missing if there are permissions. */
  Action?: string;
  Permissions?: readonly IntentionPermission[] | null;
  Precedence: number;
}

/** An intention, or the default policy, with the calls about which it decides. */
export interface DecidedCalls {
  /** `undefined`: the default policy. */
  intention: Intention | undefined;
  calls: TrafficCall[];
}

/** Divides calls by the first intention that applies to them. `intentions`: the highest precedence first. */
export function decidedCalls(intentions: readonly Intention[], calls: readonly TrafficCall[]): DecidedCalls[] {
  const rows: DecidedCalls[] = [...intentions, undefined].map((intention) => ({ intention, calls: [] }));
  for (const call of calls) {
    const deciding = firstMatch(intentions, call.Source, call.Destination);
    const row = rows.find(({ intention }) => intention === deciding);
    row?.calls.push(call);
  }
  return rows;
}

/** What an intention decides: `allowed`, `denied`, or by request: `allows GET /orders*`. */
export function decisionText({ Action, Permissions }: Pick<Intention, "Action" | "Permissions">): string {
  if (!Permissions?.length) return Action === "allow" ? "allowed" : "denied";
  const text = ({ Action, HTTP = {} }: IntentionPermission) => {
    const path = HTTP.PathExact ?? (HTTP.PathPrefix && `${HTTP.PathPrefix}*`) ?? HTTP.PathRegex ?? "";
    const headers = HTTP.Header?.length ? `with ${names(HTTP.Header.map((header) => header.Name))}` : "";
    return `${Action === "allow" ? "allows" : "denies"} ${[...(HTTP.Methods ?? []), path, headers].filter(Boolean).join(" ") || "the rest"}`;
  };
  return names(Permissions.map(text));
}
