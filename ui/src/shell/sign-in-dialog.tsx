import { useEffect, useRef, useState } from "preact/hooks";

import { CopyButton, ValueList } from "../components/code";
import { Dialog } from "../components/dialog";
import { TextField } from "../components/field";
import { Time } from "../components/time";
import { read, withReadsPaused, write, type RequestOptions } from "../core/api";
import type { ApiError } from "../core/api-error";
import { names } from "../core/format";
import { settings } from "../core/settings";
import { adoptToken, forgetToken, token } from "../core/session";
import { isSignInOpen } from "../core/sign-in";
import { beginOidcLogin } from "./oidc-login";
import { useOwnToken, type OwnToken } from "./token-name";

/** Signing in has a longer timeout than other requests, because it is most needed when the agent is overloaded. */
const SIGN_IN_MILLIS = 120_000;

const close = () => void (isSignInOpen.value = false);

/** Dialog for signing in with a token or an auth method. Shows the current token if the user is signed in. */
export function SignInDialog() {
  return (
    <Dialog title={token.value === "" ? "Sign in" : "Signed in"} onClose={close}>
      {!settings.aclsEnabled && <p>Access control is off: everything works without a token.</p>}
      {token.value === "" ? <SignInForm /> : <CurrentToken />}
    </Dialog>
  );
}

function CurrentToken() {
  const { data, error } = useOwnToken();
  const signOut = async () => {
    // Log out to destroy the token if an auth method created it.
    if (data?.AuthMethod) await write("POST", "/v1/acl/logout");
    forgetToken();
    close();
  };
  return (
    <>
      {error && <p class="bad">{error.text}</p>}
      {data && (
        <ValueList
          values={{
            Description: data.Description,
            "Accessor id": (
              <>
                <code>{data.AccessorID}</code> <CopyButton text={data.AccessorID} />
              </>
            ),
            "Auth method": data.AuthMethod,
            Policies: names(
              (data.Policies ?? []).map((policy) => policy.Name),
              8,
            ),
            Roles: names(
              (data.Roles ?? []).map((role) => role.Name),
              8,
            ),
            Expires: data.ExpirationTime && <Time at={Date.parse(data.ExpirationTime)} />,
          }}
        />
      )}
      <p class="buttons">
        <button type="button" class="button" onClick={() => void signOut()}>
          Sign out
        </button>
      </p>
    </>
  );
}

function SignInForm() {
  const [way, setWay] = useState<"token" | "method">("token");
  const [secret, setSecret] = useState("");
  const [method, setMethod] = useState("");
  const [error, setError] = useState<ApiError>();
  const [isBusy, setBusy] = useState(false);
  const attempt = useRef<AbortController>(undefined);
  // Closing the dialog cancels the attempt, so that the page's reads resume.
  useEffect(() => () => attempt.current?.abort(), []);

  const signIn = async () => {
    setBusy(true);
    setError(undefined);
    attempt.current = new AbortController();
    const options = { signal: attempt.current.signal, timeoutMillis: SIGN_IN_MILLIS };
    const found = await withReadsPaused(() =>
      way === "token" ? checkToken(secret.trim(), options) : logIn(method.trim(), secret.trim(), options),
    );
    setBusy(false);
    if (options.signal.aborted) return;
    if (typeof found === "object") setError(found);
    else if (found !== "") {
      adoptToken(found);
      close();
    }
  };
  const isTransient = error && ["unreachable", "unavailable", "unknown-outcome"].includes(error.kind);
  return (
    <form
      onSubmit={(event) => {
        event.preventDefault();
        if (!isBusy) void signIn();
      }}
    >
      <fieldset class="choices">
        <legend class="hidden">Sign-in method</legend>
        {(["token", "method"] as const).map((value) => (
          <label key={value}>
            <input type="radio" name="way" checked={way === value} onInput={() => setWay(value)} />{" "}
            {value === "token" ? "Token" : "Auth method"}
          </label>
        ))}
      </fieldset>
      {way === "method" && (
        <TextField
          label="Auth method"
          value={method}
          onInput={setMethod}
          isRequired
          hint="Its name, as in weft acl auth-method list"
        />
      )}
      <TextField
        label={way === "token" ? "Secret id of the token" : "Credential, such as a JSON Web Token"}
        type="password"
        value={secret}
        onInput={setSecret}
        isRequired={way === "token"}
        isFirst
        hint={
          way === "token"
            ? "It is kept in this browser until you close its tabs."
            : "Leave it empty to log in at the identity provider."
        }
      />
      {error && (
        <p class="bad" role="alert">
          {error.text} {isTransient && "Your input is kept, so you can try again."}
        </p>
      )}
      <p class="buttons">
        <button type="submit" class="button primary" disabled={isBusy}>
          {isTransient ? "Try again" : "Sign in"}
        </button>
        <span class="soft" role="status">
          {isBusy && "Waiting for the agent, for up to 2 minutes…"}
        </span>
      </p>
    </form>
  );
}

/** Validates a token with the agent. Returns the secret if it is valid, or the error otherwise. */
async function checkToken(secret: string, options: RequestOptions): Promise<string | ApiError> {
  const result = await read<OwnToken>("/v1/acl/token/self", { ...options, token: secret });
  return result.ok ? secret : result.error;
}

/**
 * Exchanges a credential for a token. If the credential is empty, starts an OIDC login instead and returns an empty
 * string.
 */
async function logIn(method: string, credential: string, options: RequestOptions): Promise<string | ApiError> {
  if (credential === "") return (await beginOidcLogin(method)) ?? "";
  const body = { AuthMethod: method, BearerToken: credential, Meta: { client: "web UI" } };
  const result = await write<{ SecretID: string }>("POST", "/v1/acl/login", { ...options, body });
  return result.ok ? result.data.SecretID : result.error;
}
