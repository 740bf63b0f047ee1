import { DataTable, type TableColumn } from "../../components/data-table";
import { FilterBar, useFilter } from "../../components/field";
import { EmptyMessage, LoadedData } from "../../components/loaded-data";
import { Page } from "../../components/page";
import { Tabs } from "../../components/tabs";
import { Time } from "../../components/time";
import { useResource } from "../../core/resource";
import { useMissingRight } from "../../core/rights";
import { link } from "../../core/router";
import { token } from "../../core/session";
import { settings } from "../../core/settings";
import type { ScreenDefinition, ScreenProps } from "../screen";
import { grantsText, idOf, KINDS, titleOf, type AclRecord, type RecordKind } from "./acl-record";
import { RecordPage } from "./record-page";
import "./acl.css";

/** The first step of the guide "Turn on ACLs". */
const TURN_ON = `cat >weft.d/acl.hcl <<'END'
acl {
  enabled                  = true
  default_policy           = "allow"
  enable_token_persistence = true
}
END`;

function AclScreen({ parameters: { part, id } }: ScreenProps) {
  const kind = KINDS.find((kind) => kind.part === part) ?? KINDS[0];
  if (!settings.aclsEnabled) {
    return (
      <Page title="Access control">
        <EmptyMessage
          title="Access control is off"
          text="Anyone who can reach this API has full access. To turn it on without refusing anything yet, write this file on each agent, and restart one after the other. Then weft acl bootstrap creates the first token."
          command={TURN_ON}
        />
      </Page>
    );
  }
  if (!kind) return null;
  return id ? (
    <RecordPage key={`${kind.part} ${id}`} kind={kind} id={id} />
  ) : (
    <RecordList key={kind.part} kind={kind} />
  );
}

function RecordList({ kind }: { kind: RecordKind }) {
  const records = useResource<AclRecord[]>(`/v1/acl/${kind.part}`, ["acl"], { atMostEveryMillis: 1_000 });
  const missing = useMissingRight("acl:write");
  return (
    <Page
      title={kind.title}
      actions={
        !missing && (
          <a class="button" href={link`acls/${kind.part}/create`}>
            New {kind.noun}
          </a>
        )
      }
    >
      <Tabs label="Access control" tabs={KINDS.map(({ part, title }) => ({ title, href: link`acls/${part}` }))} />
      <LoadedData of={records} empty={kind.empty}>
        {(records) => <RecordTable kind={kind} records={records} />}
      </LoadedData>
      {token.value === "" && records.error?.kind === "denied" && (
        <p>
          In a new cluster, <code>weft acl bootstrap</code> creates the first token.
        </p>
      )}
    </Page>
  );
}

/** The detail column of each list, shown next to the name. */
const DETAILS: Record<RecordKind["part"], [title: string, text: (record: AclRecord) => string]> = {
  tokens: ["Gives", grantsText],
  policies: ["Description", (policy) => policy.Description ?? ""],
  roles: ["Gives", grantsText],
  "auth-methods": ["Description", (method) => method.Description ?? ""],
  "binding-rules": ["For logins with", (rule) => rule.Selector ?? ""],
};

function RecordTable({ kind, records }: { kind: RecordKind; records: readonly AclRecord[] }) {
  const [title, detail] = DETAILS[kind.part];
  const shown = useFilter(
    records,
    (record) =>
      `${titleOf(record)} ${idOf(record)} ${detail(record)} ${record.Description ?? ""} ${record.AuthMethod ?? ""}`,
  );
  const by = (text: (record: AclRecord) => string) => (a: AclRecord, b: AclRecord) =>
    text(a).localeCompare(text(b), "en", { numeric: true });
  const columns: TableColumn<AclRecord>[] = [
    {
      id: "name",
      title: kind.title,
      width: "34%",
      compare: by(titleOf),
      cell: (record) => (
        <a href={link`acls/${kind.part}/${idOf(record)}`}>
          {titleOf(record)}{" "}
          {record.AuthMethod && !record.BindType && <span class="soft">login by {record.AuthMethod}</span>}{" "}
          <span class="soft">{record.Type}</span>
        </a>
      ),
    },
    { id: "detail", title, compare: by(detail), cell: (record) => <span class="soft">{detail(record) || "–"}</span> },
  ];
  if (kind.part === "tokens") {
    const time = (text: string | undefined) => (text ? <Time at={Date.parse(text)} /> : "–");
    columns.push(
      {
        id: "created",
        title: "Created",
        width: "130px",
        from: "wide",
        compare: by((record) => record.CreateTime ?? ""),
        cell: (record) => time(record.CreateTime),
      },
      {
        id: "expires",
        title: "Expires",
        width: "130px",
        from: "medium",
        compare: by((record) => record.ExpirationTime ?? "9"),
        cell: (record) => time(record.ExpirationTime),
      },
    );
  }
  return (
    <>
      <FilterBar label="Filter by name or right" />
      <DataTable caption={kind.title} columns={columns} rows={shown} rowKey={idOf} sort="name:asc" />
    </>
  );
}

export const aclScreens: ScreenDefinition[] = [{ path: "acls/:part?/:id?/:tab?", component: AclScreen }];
