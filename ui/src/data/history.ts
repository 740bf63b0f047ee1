/** Versions of keys and config entries, as `?history` returns them. */
import { tokenTitle } from "../core/format";

export interface RecordVersion {
  ModifyIndex: number;
  /** Absent if the version was written before history was enabled. */
  ModifyTime?: string;
  /** Whether the content may be older than `ModifyTime`. The API does not set this. */
  mayBeOlder?: boolean;
  AccessorID?: string;
  /** Description of the token that wrote the version. */
  Who?: string;
  Deleted: boolean;
}

export interface RecordHistory<Version extends RecordVersion> {
  /** Modify index of the stored record, or 0 if it does not exist. A restore uses it for check-and-set. */
  ModifyIndex: number;
  /** Newest first. The first version is the current state. */
  Versions: readonly Version[];
}

/** Returns whether a response is a history. Older servers ignore `?history` and return the record itself. */
export const isHistory = (answer: object | undefined): boolean => answer !== undefined && "Versions" in answer;

/** Returns the token's description, or else a prefix of its accessor id. */
export const authorOf = ({ Who = "", AccessorID = "" }: Pick<RecordVersion, "Who" | "AccessorID">) =>
  tokenTitle(Who) || (AccessorID && `token ${AccessorID.slice(0, 8)}`);
