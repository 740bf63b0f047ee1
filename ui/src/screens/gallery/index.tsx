import { useState } from "preact/hooks";

import { CodeBlock, Difference, ValueList } from "../../components/code";
import { DataTable } from "../../components/data-table";
import { Choice, TextField } from "../../components/field";
import { JsonEditor } from "../../components/json-editor";
import { EmptyMessage, ErrorMessage, MissingRightNote } from "../../components/loaded-data";
import { Page, Section } from "../../components/page";
import { StatusMark } from "../../components/status";
import { Tabs } from "../../components/tabs";
import { Ago, Time } from "../../components/time";
import { ExplanationSteps } from "../../components/why-panel";
import { classifyError } from "../../core/api-error";
import { ask, notify } from "../../core/questions";
import { link, useUnsavedText } from "../../core/router";
import type { ScreenDefinition } from "../screen";

const BEFORE =
  '{\n  "Kind": "service-splitter",\n  "Name": "payments",\n  "Splits": [\n    { "Weight": 100, "ServiceSubset": "v1" }\n  ]\n}';
const AFTER = BEFORE.replace("100", "80").replace('v1" }', 'v1" },\n    { "Weight": 20, "ServiceSubset": "v2" }');
const DENIED =
  'Permission denied: token with AccessorID \'1f4c\' lacks permission \'key:read\' on "app/". To allow it, give the token a policy with this rule: key_prefix "app/" { policy = "read" }';

/** Shows all UI components on the `gallery` page. Available only in development builds. */
function GalleryScreen() {
  const [text, setText] = useState(AFTER);
  const [name, setName] = useState("");
  const [action, setAction] = useState("allow");
  useUnsavedText(text !== AFTER);
  const now = Date.now();
  return (
    <Page
      title="Components"
      parent={{ title: "Overview", href: link`overview` }}
      facts={["a fact", <b key="b">another one</b>]}
      actions={
        <button type="button" class="button" onClick={() => notify("Saved. Applied to 6 of 6 proxies in 0.4 s.")}>
          Notice
        </button>
      }
    >
      <Tabs
        label="Parts"
        tabs={[
          { title: "First", href: link`gallery` },
          { title: "Second", href: link`gallery/second`, count: 3 },
        ]}
      />
      <Section title="Status, times, values">
        <ValueList
          values={{
            Statuses: ["passing", "warning", "critical", "unknown"].map((status) => (
              <div key={status}>
                <StatusMark status={status} />
              </div>
            )),
            Time: <Time at={now - 90_000_000} />,
            Ago: <Ago at={now - 720_000} />,
            "Missing right": <MissingRightNote missing={{ right: "key:write", name: "app/limits" }} />,
            Empty: "",
          }}
        />
      </Section>
      <Section title="Table">
        <DataTable
          caption="Example"
          columns={[
            { id: "name", title: "Name", cell: (row) => row, compare: (a, b) => a.localeCompare(b) },
            {
              id: "length",
              title: "Length",
              isNumber: true,
              cell: (row) => row.length,
              compare: (a, b) => a.length - b.length,
            },
          ]}
          rows={["stock", "api", "payments"]}
          rowKey={(row) => row}
          sort="name:asc"
        />
      </Section>
      <Section title="Fields">
        <TextField
          label="Name"
          value={name}
          onInput={setName}
          hint="Lower case"
          error={/[A-Z]/.test(name) ? "Only lower-case letters" : undefined}
          options={["web", "api"]}
        />
        <Choice
          label="Action"
          value={action}
          onInput={setAction}
          options={["allow", "deny"].map((value) => ({ value, label: value }))}
        />
        <JsonEditor label="Config entry" text={text} onInput={setText} rows={9} />
        <p class="buttons">
          <button type="button" class="button primary" onClick={() => void ask({ title: "Save?", yes: "Save" })}>
            Save
          </button>
          <button
            type="button"
            class="button danger"
            onClick={() =>
              void ask({
                title: "Delete 12 keys?",
                text: "They cannot be restored.",
                yes: "Delete",
                isDangerous: true,
                typed: "app/",
              })
            }
          >
            Delete
          </button>
          <button type="button" class="plain">
            Plain
          </button>
        </p>
      </Section>
      <Section title="Difference">
        <Difference before={BEFORE} after={text} />
      </Section>
      <Section title="Messages">
        <EmptyMessage
          title="No services yet"
          text="A service appears here once an agent has registered it."
          command="weft services register web.json"
        />
        <ErrorMessage error={classifyError("GET", 403, "acl.denied", DENIED)} />
        <ErrorMessage
          error={classifyError("PUT", 500, "raft.outcome_unknown", "the write was sent, but its result is not known")}
          onLook={() => notify("Read again", true)}
        />
        <CodeBlock text="weft intention create web stock" />
      </Section>
      <Section title="Explanation">
        <ExplanationSteps
          explanation={{
            Question: "web calls stock",
            Verdict: "fails",
            Summary: "No intention allows web to call stock.",
            Cause: "intention",
            Remedy: "weft intention create web stock",
            Steps: ["ok", "failed", "skipped"].map((Verdict, index) => ({
              ID: ["route", "intention", "certificate"][index] ?? "",
              Title: ["Route", "Intention", "Certificate"][index] ?? "",
              Verdict,
              Text: "What is so, in one or two sentences.",
              Reason: "",
              Remedy: "",
            })),
          }}
        />
      </Section>
    </Page>
  );
}

export const galleryScreens: ScreenDefinition[] = [{ path: "gallery/:part?", component: GalleryScreen }];
