/**
 * Stores the ACL token of this browser tab.
 *
 * The token is kept in `sessionStorage`, which is cleared when the tab closes, and is sent only in the
 * `X-Consul-Token` header. A new tab obtains the token from another open tab.
 */
import { signal } from "@preact/signals";

import { settings } from "./settings";

const STORAGE_KEY = "weft-token";
/** Time to wait for another tab to supply a token before the first request is sent. */
const OTHER_TABS_MILLIS = 100;

type TabMessage = { kind: "request" } | { kind: "token"; token: string } | { kind: "sign-out" };

/** Secret ID of the token, or empty if there is none. */
export const token = signal("");

const tabs =
  typeof window !== "undefined" && "BroadcastChannel" in window ? new BroadcastChannel("weft-token") : undefined;
const send = (message: TabMessage) => tabs?.postMessage(message);

/**
 * Returns whether ACLs are enabled and this tab has no token. In that case rows may be missing silently, because
 * the agent reports filtered rows only to requests with a token.
 */
export const isSignedOut = () => settings.aclsEnabled && token.value === "";

/** Sets the token in this tab and in all other tabs that have no token. */
export function adoptToken(secret: string): void {
  setToken(secret);
  send({ kind: "token", token: secret });
}

/** Clears the token in all tabs. */
export function forgetToken(): void {
  setToken("");
  send({ kind: "sign-out" });
}

function setToken(secret: string): void {
  if (secret === "") sessionStorage.removeItem(STORAGE_KEY);
  else sessionStorage.setItem(STORAGE_KEY, secret);
  token.value = secret;
}

/** Restores the token from `sessionStorage`, or requests it from another tab. */
export async function restoreToken(): Promise<void> {
  token.value = sessionStorage.getItem(STORAGE_KEY) ?? "";
  const received = new Promise<void>((resolve) => {
    tabs?.addEventListener("message", (event: MessageEvent<TabMessage>) => {
      const message = event.data;
      if (message.kind === "request" && token.value !== "") send({ kind: "token", token: token.value });
      if (message.kind === "sign-out") setToken("");
      if (message.kind === "token" && token.value === "") setToken(message.token);
      if (message.kind === "token") resolve();
    });
  });
  if (token.value !== "" || !settings.aclsEnabled) return;
  send({ kind: "request" });
  await Promise.race([received, new Promise((resolve) => setTimeout(resolve, OTHER_TABS_MILLIS))]);
}
