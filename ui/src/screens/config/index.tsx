import { Page } from "../../components/page";
import { tokenTitle } from "../../core/format";
import { link } from "../../core/router";
import { Ago } from "../../components/time";
import { url } from "../../core/paths";
import { useResource } from "../../core/resource";
import type { ChangeReport } from "../../data/observations";
import type { ScreenDefinition, ScreenProps } from "../screen";
import { ENTRY_KINDS } from "./config-entry";
import { EntryEditor } from "./entry-editor";
import { EntryHistory } from "./entry-history";
import { EntryListScreen } from "./entry-list";
import { NewEntryScreen } from "./new-entry";
import { RoutingScreen } from "./routing";
import "./config.css";

const ROUTING_KINDS = ["service-defaults", "service-router", "service-splitter", "service-resolver"];

function EntryScreen({ parameters: { kind = "", name = "" } }: ScreenProps) {
  const changes = useResource<ChangeReport>(
    url`/v1/internal/ui/changes?kind=config-entry&name=${`${kind}/${name}`}&limit=1`,
    ["config"],
  );
  const [last] = changes.data?.Changes ?? [];
  const facts = [
    ENTRY_KINDS[kind]?.does,
    last && (
      <a href={link`changes?kind=config-entry&name=${`${kind}/${name}`}`}>
        changed <Ago at={last.AtMillis} />
        {last.Who && ` by ${tokenTitle(last.Who)}`}
      </a>
    ),
    ROUTING_KINDS.includes(kind) && <a href={link`routing-config/${name}`}>All routing of {name}</a>,
    kind === "service-intentions" && <a href={link`intentions?filter=${name}`}>As a list of intentions</a>,
  ];
  return (
    <Page title={`${kind} ${name}`} parent={{ title: "Config entries", href: link`config` }} facts={facts}>
      <EntryEditor key={`${kind}/${name}`} kind={kind} name={name} />
      <EntryHistory key={`history ${kind}/${name}`} kind={kind} name={name} />
    </Page>
  );
}

export const configScreens: ScreenDefinition[] = [
  { path: "config/create", component: NewEntryScreen },
  { path: "config/:kind/:name", component: EntryScreen },
  { path: "config/:kind?", component: EntryListScreen },
  { path: "routing-config/:name", component: RoutingScreen },
];
