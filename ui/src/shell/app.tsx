import { useMemo } from "preact/hooks";

import { AllowDialog } from "../components/allow-dialog";
import { Page } from "../components/page";
import { NoticeRegion, QuestionDialog } from "../components/question-dialog";
import { WhyPanel } from "../components/why-panel";
import { datacenter } from "../core/datacenter";
import { address, link, linkToPath } from "../core/router";
import { matchPath } from "../core/paths";
import { settings } from "../core/settings";
import { isSignInOpen } from "../core/sign-in";
import { screens } from "../screens";
import { useDatacenters } from "./datacenter-choice";
import { Header } from "./header";
import { Navigation } from "./navigation";
import { ShortcutList } from "./shortcut-list";
import { SignInDialog } from "./sign-in-dialog";

export function App() {
  return (
    <>
      <a class="skip" href="#main">
        Skip to content
      </a>
      <Header />
      <Navigation />
      <main id="main" tabIndex={-1}>
        <CurrentScreen />
      </main>
      <NoticeRegion />
      <QuestionDialog />
      <WhyPanel />
      <AllowDialog />
      <ShortcutList />
      {isSignInOpen.value && <SignInDialog />}
    </>
  );
}

function CurrentScreen() {
  const { namespace, path } = address.value;
  const datacenters = useDatacenters();
  const found = useMemo(() => {
    for (const screen of screens) {
      const parameters = matchPath(screen.path, path);
      if (parameters) return { screen, parameters };
    }
    return undefined;
  }, [path]);
  if (datacenters && !datacenters.includes(datacenter)) {
    return (
      <Page title={`There is no datacenter ${datacenter}`}>
        <p>
          This agent is in {settings.datacenter}.{" "}
          <a href={linkToPath(path, settings.datacenter)}>Open the same page of {settings.datacenter}</a>
        </p>
      </Page>
    );
  }
  if (!found) {
    return (
      <Page title="There is no such page">
        <p>
          <a href={link`overview`}>Overview</a>
        </p>
      </Page>
    );
  }
  const { screen, parameters } = found;
  return <screen.component key={`${namespace} ${screen.path}`} parameters={parameters} />;
}
