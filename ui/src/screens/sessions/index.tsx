import { useMemo } from "preact/hooks";

import { CopyButton, ValueList } from "../../components/code";
import { DataTable, type TableColumn } from "../../components/data-table";
import { FilterBar, useFilter } from "../../components/field";
import { ErrorMessage, LoadedData, MissingRightNote } from "../../components/loaded-data";
import { Page } from "../../components/page";
import { count, names } from "../../core/format";
import { url } from "../../core/paths";
import { ask, notify } from "../../core/questions";
import { useResource } from "../../core/resource";
import { useMissingRight } from "../../core/rights";
import { link } from "../../core/router";
import { useWrite } from "../../core/use-write";
import type { ChangeReport } from "../../data/observations";
import { encodeName } from "../kv/key-name";
import { useSmallAnswer } from "../kv/small-answer";
import type { ScreenDefinition, ScreenProps } from "../screen";
import { afterText, endsText, sessionName, sinceText, type LockSession } from "./lock-session";

interface SessionRow {
  session: LockSession;
  /** Keys that the session has locked, or `undefined` if unknown. */
  keys: readonly string[] | undefined;
  since: string;
}

function SessionsScreen({ parameters: { id = "" } }: ScreenProps) {
  const sessions = useResource<LockSession[]>("/v1/session/list", ["sessions"], { atMostEveryMillis: 1_000 });
  const { at } = useResource("/v1/kv/?keys&separator=/&per_page=1", ["kv"], { atMostEveryMillis: 5_000 });
  const records = useSmallAnswer<{ Key: string; Session?: string }[]>(
    sessions.data?.length ? "/v1/kv/?recurse" : undefined,
    at + sessions.at,
  );
  const changes = useResource<ChangeReport>("/v1/internal/ui/changes?limit=500");
  const rows = useMemo(() => {
    const held = new Map<string, string[]>();
    for (const { Key, Session } of records.data ?? [])
      if (Session) held.set(Session, [...(held.get(Session) ?? []), Key]);
    return sessions.data?.map((session): SessionRow => ({
      session,
      keys: records.data && (held.get(session.ID) ?? []),
      since: sinceText(session.CreateIndex, changes.data?.Changes ?? []),
    }));
  }, [sessions.data, records.data, changes.data]);
  const chosen = rows?.find(({ session }) => session.ID === id);
  const facts = id
    ? []
    : [rows && count(rows.length, "session"), records.isTooLong && "too many keys to show which ones they hold"];
  const missing = useMissingRight("session:read");
  // Without a token, the API omits rows without reporting that the result is filtered.
  const isDenied = missing && rows?.length === 0 && !sessions.info?.isFiltered;
  const empty = id
    ? { title: "This session has ended", text: "Its locks are free, unless another session has taken them." }
    : {
        title: "No sessions",
        text: "Programs that hold locks have sessions.",
        command: "weft lock app/leader ./program",
      };
  return (
    <Page
      title={chosen ? sessionName(chosen.session) : id.slice(0, 8) || "Sessions"}
      facts={facts}
      {...(id && { parent: { title: "Sessions", href: link`sessions` } })}
    >
      {isDenied ? (
        <ErrorMessage error={{ kind: "denied", status: 403, reason: "", text: "", missing }} />
      ) : (
        <LoadedData of={{ ...sessions, data: id && rows ? rows.filter((row) => row === chosen) : rows }} empty={empty}>
          {(rows) => (id && rows[0] ? <SessionPage row={rows[0]} /> : <SessionTable rows={rows} />)}
        </LoadedData>
      )}
    </Page>
  );
}

function SessionTable({ rows }: { rows: readonly SessionRow[] }) {
  const shown = useFilter(
    rows,
    ({ session, keys }) => `${session.Name} ${session.ID} ${session.Node} ${keys?.join(" ") ?? ""}`,
  );
  const by = (text: (row: SessionRow) => string) => (a: SessionRow, b: SessionRow) =>
    text(a).localeCompare(text(b), "en", { numeric: true });
  const columns: TableColumn<SessionRow>[] = [
    {
      id: "name",
      title: "Session",
      width: "18%",
      compare: by((row) => sessionName(row.session)),
      cell: ({ session }) => <a href={link`sessions/${session.ID}`}>{sessionName(session)}</a>,
    },
    {
      id: "keys",
      title: "Holds",
      compare: by((row) => row.keys?.join() ?? ""),
      cell: ({ keys }) => <HeldKeys keys={keys} />,
    },
    {
      id: "node",
      title: "Node",
      width: "14%",
      from: "medium",
      compare: by((row) => row.session.Node),
      cell: ({ session }) => session.Node,
    },
    {
      id: "since",
      title: "Since",
      width: "12%",
      from: "medium",
      compare: (a, b) => a.session.CreateIndex - b.session.CreateIndex,
      cell: (row) => row.since || "–",
    },
    {
      id: "ends",
      title: "Ends",
      width: "30%",
      from: "wide",
      cell: ({ session }) => <span class="soft">{endsText(session)}</span>,
    },
  ];
  return (
    <>
      <FilterBar label="Filter by name, node or key" />
      <DataTable
        caption="Sessions"
        columns={columns}
        rows={shown}
        rowKey={({ session }) => session.ID}
        sort="name:asc"
      />
    </>
  );
}

/** Links to the keys that a session has locked. */
function HeldKeys({ keys, max = 2 }: { keys: readonly string[] | undefined; max?: number }) {
  if (!keys?.length) return <span class="soft">{keys ? "nothing" : "–"}</span>;
  return (
    <>
      {keys.slice(0, max).map((key, index) => (
        <span key={key}>
          {index > 0 && ", "}
          <a href={link`kv/${encodeName(key, "/edit")}`}>{key}</a>
        </span>
      ))}
      {keys.length > max && ` and ${keys.length - max} more`}
    </>
  );
}

/** Shows the details of a session and a button to end it. */
function SessionPage({ row: { session, keys, since } }: { row: SessionRow }) {
  const write = useWrite<boolean>();
  const missing = useMissingRight("session:write", session.Node);
  const end = async () => {
    const text = `${keys?.length ? `It holds ${names(keys)}. ` : ""}When it has ended, ${afterText(session)}. Its program keeps running, and may create another one.`;
    if (!(await ask({ title: `End the session ${sessionName(session)}?`, text, yes: "End", isDangerous: true })))
      return;
    const result = await write.run("PUT", url`/v1/session/destroy/${session.ID}`);
    if (result.ok) notify(`Ended ${sessionName(session)}`);
  };
  return (
    <>
      <ValueList
        values={{
          Holds: <HeldKeys keys={keys} max={Infinity} />,
          Node: <a href={link`nodes/${session.Node}`}>{session.Node}</a>,
          Since: since,
          Ends: endsText(session),
          Then: afterText(session),
          Id: (
            <>
              <code>{session.ID}</code> <CopyButton text={session.ID} />
            </>
          ),
        }}
      />
      {write.error && <ErrorMessage error={write.error} />}
      <p class="buttons">
        {missing ? (
          <MissingRightNote missing={missing} />
        ) : (
          <button type="button" class="button danger" disabled={write.isBusy} onClick={() => void end()}>
            End session…
          </button>
        )}
      </p>
    </>
  );
}

export const sessionScreens: ScreenDefinition[] = [{ path: "sessions/:id?", component: SessionsScreen }];
