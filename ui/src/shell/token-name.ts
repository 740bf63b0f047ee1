import { tokenTitle } from "../core/format";
import { useResource } from "../core/resource";
import { settings } from "../core/settings";
import { token } from "../core/session";

export interface OwnToken {
  AccessorID: string;
  Description: string;
  AuthMethod?: string;
  ExpirationTime?: string;
  Policies?: readonly { Name: string }[] | null;
  Roles?: readonly { Name: string }[] | null;
}

/** Loads this tab's token. `data` is `undefined` if there is no token or it has not loaded yet. */
export function useOwnToken() {
  return useResource<OwnToken>(settings.aclsEnabled && token.value !== "" ? "/v1/acl/token/self" : undefined);
}

/** Returns the display name of this tab's token, which is its description or else the start of its accessor ID. */
export function useTokenName(): string | undefined {
  const own = useOwnToken();
  if (token.value === "") return undefined;
  const name = tokenTitle(own.data?.Description ?? "");
  return name === "" ? (own.data?.AccessorID.slice(0, 8) ?? "Signed in") : name;
}
