/**
 * The token of this tab.
 *
 * It is in `sessionStorage`, which ends with the tab, and is sent only in the header `X-Consul-Token`. A new tab gets it
 * from another open one.
 */
import { signal } from "@preact/signals";

import { settings } from "./settings";

const STORAGE_KEY = "weft-token";
/** Time for other tabs to reply before the first request. */
const OTHER_TABS_MILLIS = 100;

type TabMessage = { kind: "request" } | { kind: "token"; token: string } | { kind: "sign-out" };

/** Secret id of the token; empty: none. */
export const token = signal("");

const tabs =
  typeof window !== "undefined" && "BroadcastChannel" in window ? new BroadcastChannel("weft-token") : undefined;
const send = (message: TabMessage) => tabs?.postMessage(message);

/**
 * Whether access control is on and this tab has no token. Rows may then be missing without notice: the agent reports hidden
 * rows only to requests with a token.
 */
export const isSignedOut = () => settings.aclsEnabled && token.value === "";

/** Uses a token from now on, in all tabs that have none. */
export function adoptToken(secret: string): void {
  setToken(secret);
  send({ kind: "token", token: secret });
}

/** Forgets the token in all tabs. */
export function forgetToken(): void {
  setToken("");
  send({ kind: "sign-out" });
}

function setToken(secret: string): void {
  if (secret === "") sessionStorage.removeItem(STORAGE_KEY);
  else sessionStorage.setItem(STORAGE_KEY, secret);
  token.value = secret;
}

/** Takes over the token of this tab, or of another one. */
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
