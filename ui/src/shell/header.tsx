import { connectionState, lastDataAt } from "../core/live";
import { clock } from "../core/format";
import { link } from "../core/router";
import { settings } from "../core/settings";
import { openSignIn } from "../core/sign-in";
import { switchTheme } from "../core/theme";
import { DatacenterChoice } from "./datacenter-choice";
import { NamespaceChoice } from "./namespace-choice";
import { useTokenName } from "./token-name";
import { SearchBox } from "./search-box";
import { useLeaderLoss } from "./use-leader-loss";

export function Header() {
  const tokenName = useTokenName();
  return (
    <header>
      <a class="brand" href={link`overview`} aria-label="weft, overview">
        <svg viewBox="0 0 24 20" aria-hidden="true">
          <path class="warp" d="M5 1V19M12 1V6.4M12 13.6V19M19 1V19" />
          <path class="pick" d="M0 10H2.6M7.4 10H16.6M21.4 10H24" />
        </svg>
        weft
      </a>
      <DatacenterChoice />
      <NamespaceChoice />
      <SearchBox />
      <LiveState />
      {(settings.aclsEnabled || tokenName) && (
        <button type="button" class="plain sign-in" onClick={openSignIn}>
          {tokenName ?? "Sign in"}
        </button>
      )}
      <button
        type="button"
        class="theme"
        onClick={switchTheme}
        aria-label="Switch between light and dark theme"
        title="Light or dark"
      >
        <svg viewBox="0 0 18 18" aria-hidden="true">
          <circle cx="9" cy="9" r="6.5" />
          <path d="M9 2.5A6.5 6.5 0 0 1 9 15.5Z" />
        </svg>
      </button>
    </header>
  );
}

const STATES = { connecting: "Connecting", live: "Live", polling: "As of", lost: "Reconnecting", paused: "Paused" };

/** Shows the connection state and the time at which data last arrived. */
function LiveState() {
  useLeaderLoss();
  const state = connectionState.value;
  const time = lastDataAt.value > 0 ? `, ${clock(lastDataAt.value, true)}` : "";
  return (
    <p class={`live ${state}`}>
      <span class="pulse" key={lastDataAt.value} aria-hidden="true" />
      {state === "polling" ? `${STATES[state]}${time.replace(",", "")}` : `${STATES[state]}${time}`}
    </p>
  );
}
