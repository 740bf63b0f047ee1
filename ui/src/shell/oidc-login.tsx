/**
 * Login with an OpenID Connect provider. The provider redirects back to `/ui/oidc/callback`, which is the redirect
 * URI that existing Consul auth methods already allow.
 */
import { useEffect, useState } from "preact/hooks";

import { ErrorMessage, Loading } from "../components/loaded-data";
import { Page } from "../components/page";
import { write } from "../core/api";
import type { ApiError } from "../core/api-error";
import { address, link, navigate } from "../core/router";
import { settings } from "../core/settings";
import { adoptToken } from "../core/session";

const STORAGE_KEY = "weft-oidc";

interface PendingLogin {
  method: string;
  /** Proves that the browser that completes the login is the one that started it. */
  nonce: string;
  /** URL to return to after the login. */
  back: string;
}

/** Redirects the browser to the identity provider. Returns an error if the authorization URL cannot be obtained. */
export async function beginOidcLogin(method: string): Promise<ApiError | undefined> {
  const pending: PendingLogin = {
    method,
    nonce: crypto.getRandomValues(new Uint32Array(8)).join("-"),
    back: window.location.href,
  };
  const RedirectURI = `${window.location.origin}${settings.contentPath}oidc/callback`;
  const body = { AuthMethod: method, RedirectURI, ClientNonce: pending.nonce, Meta: { client: "web UI" } };
  const result = await write<{ AuthURL: string }>("POST", "/v1/acl/oidc/auth-url", { body });
  if (!result.ok) return result.error;
  sessionStorage.setItem(STORAGE_KEY, JSON.stringify(pending));
  window.location.assign(result.data.AuthURL);
  return undefined;
}

/** The screen to which the identity provider redirects after the login. */
export function OidcCallback() {
  const [error, setError] = useState<ApiError>();
  useEffect(() => {
    void finishLogin(address.value.query).then(setError);
  }, []);
  return <Page title="Signing in">{error ? <ErrorMessage error={error} /> : <Loading />}</Page>;
}

async function finishLogin(query: URLSearchParams): Promise<ApiError | undefined> {
  const pending = JSON.parse(sessionStorage.getItem(STORAGE_KEY) ?? "null") as PendingLogin | null;
  sessionStorage.removeItem(STORAGE_KEY);
  const refused = query.get("error_description") ?? query.get("error");
  if (!pending || refused)
    return { kind: "denied", status: 403, reason: "", text: refused ?? "This login was not started in this tab." };
  const body = {
    AuthMethod: pending.method,
    State: query.get("state"),
    Code: query.get("code"),
    ClientNonce: pending.nonce,
  };
  const result = await write<{ SecretID: string }>("POST", "/v1/acl/oidc/callback", { body });
  if (!result.ok) return result.error;
  adoptToken(result.data.SecretID);
  await navigate(pending.back || link`overview`, { replaces: true });
  return undefined;
}
