import { DataTable } from "../../components/data-table";
import { ErrorMessage, LoadedData, MissingRightNote } from "../../components/loaded-data";
import { url } from "../../core/paths";
import { ask, notify } from "../../core/questions";
import { useResource } from "../../core/resource";
import { useMissingRight } from "../../core/rights";
import { useWrite } from "../../core/use-write";
import { names } from "../../core/format";

interface LockSession {
  ID: string;
  Name: string;
  TTL: string;
  Behavior: string;
  NodeChecks: readonly string[] | null;
  ServiceChecks: readonly { ID: string }[] | null;
}

/** Lists the lock sessions of a node and the conditions that end them. */
export function NodeSessions({ node }: { node: string }) {
  const sessions = useResource<LockSession[]>(url`/v1/session/node/${node}`, ["sessions"]);
  const missing = useMissingRight("session:write", node);
  const write = useWrite<unknown>();
  const end = async ({ ID, Name, Behavior }: LockSession) => {
    const effect =
      Behavior === "delete"
        ? "The keys that it has locked are deleted."
        : "Its locks are released, and others can take them.";
    if (!(await ask({ title: `End the session ${Name || ID}?`, text: effect, yes: "End", isDangerous: true }))) return;
    if ((await write.run("PUT", url`/v1/session/destroy/${ID}`)).ok) notify("The session has ended.");
    sessions.reload();
  };
  return (
    <>
      {write.error && <ErrorMessage error={write.error} onLook={sessions.reload} />}
      {missing && (
        <p class="service-note">
          To end sessions: <MissingRightNote missing={missing} />
        </p>
      )}
      <LoadedData
        of={sessions}
        empty={{
          title: "No sessions",
          text: "A program that holds a lock has one.",
          command: "weft lock app/leader ./program",
        }}
      >
        {(rows) => (
          <DataTable
            caption="Lock sessions"
            rows={rows}
            rowKey={(row) => row.ID}
            sort="name:asc"
            columns={[
              {
                id: "name",
                title: "Session",
                width: "36%",
                compare: (a, b) => a.Name.localeCompare(b.Name),
                cell: ({ Name, ID }) =>
                  Name ? (
                    <>
                      {Name} <span class="soft">{ID}</span>
                    </>
                  ) : (
                    ID
                  ),
              },
              { id: "ends", title: "Ends", cell: endingOf },
              {
                id: "behavior",
                title: "Its keys",
                from: "medium",
                width: "120px",
                cell: ({ Behavior }) => (Behavior === "delete" ? "are deleted" : "are released"),
              },
              {
                id: "end",
                title: <span class="hidden">Actions</span>,
                width: "60px",
                cell: (row) =>
                  missing ? null : (
                    <button
                      type="button"
                      class="plain"
                      aria-label={`End… ${row.Name || row.ID}`}
                      disabled={write.isBusy}
                      onClick={() => void end(row)}
                    >
                      End…
                    </button>
                  ),
              },
            ]}
          />
        )}
      </LoadedData>
    </>
  );
}

function endingOf({ TTL, NodeChecks, ServiceChecks }: LockSession): string {
  const checks = [...(NodeChecks ?? []), ...(ServiceChecks ?? []).map((check) => check.ID)];
  const causes = [
    TTL !== "" && TTL !== "0s" && `${TTL} after its last renewal`,
    checks.length > 0 && `when ${names(checks)} fails`,
  ].filter((cause) => cause !== false);
  return causes.join(", or ") || "only manually";
}
