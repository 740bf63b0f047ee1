"""PostgreSQL and Redis behind the mesh, asked by their own programs: sessions, large results, pipelines, connections
that say nothing for long, and PostgreSQL's way to cancel, which is a second connection."""

import glob
import os
import pwd
import shutil
import signal
import subprocess
import tempfile

from ..harness import SOON, last_result as until

ADDRESS = "127.0.91.1"
LARGE = 32 << 20
PIPELINED = """\\startpipeline
SELECT abalance FROM pgbench_accounts WHERE aid = 1;
SELECT abalance FROM pgbench_accounts WHERE aid = 2;
SELECT abalance FROM pgbench_accounts WHERE aid = 3;
\\endpipeline
"""


def databases(part):
    agent = part.agent(part.weft, ADDRESS)
    agent.service("postgres", 9432, 21001)
    agent.service("redis", 9379, 21002)
    agent.service("app", 9001, 21003, {"postgres": 9501, "redis": 9502})
    redis(part, agent)
    postgres(part, agent)


def output(arguments, data=None):
    """What a program says, errors too."""
    done = subprocess.run(arguments, input=data, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=SOON * 2)
    return done.stdout


def redis(part, agent):
    part.run("redis", ["redis-server", "--bind", ADDRESS, "--port", "9379", "--save", "", "--protected-mode", "no"])
    cli = ["redis-cli", "-h", ADDRESS, "-p", "9502"]
    part.soon("redis: ping", lambda: output([*cli, "PING"]), b"PONG\n")
    waiting = subprocess.Popen([*cli, "BLPOP", "queue", "0"], stdout=subprocess.PIPE)
    count = 50_000
    commands = b"".join(b"SET key:%d %d\r\n" % (n, n) for n in range(count))
    said = output([*cli, "--pipe"], commands).decode().splitlines()[-1]
    part.report.check("redis: a pipeline", said, f"errors: 0, replies: {count}")
    large = b"x" * LARGE
    part.report.check("redis: a large value in", output([*cli, "-x", "SET", "large"], large), b"OK\n")
    part.report.check("redis: and out", output([*cli, "GET", "large"]) == large + b"\n", True)
    # It has said nothing since it asked.
    output([*cli, "RPUSH", "queue", "at last"])
    said, _ = waiting.communicate(timeout=SOON)
    part.report.check("redis: a connection that waited", said, b"queue\nat last\n")


def postgres(part, agent):
    programs = max(glob.glob("/usr/lib/postgresql/*/bin"))
    folder = tempfile.mkdtemp(prefix="weft-postgres-")
    part.stack.callback(shutil.rmtree, folder, True)
    # PostgreSQL refuses to be root.
    user = None
    if os.getuid() == 0:
        user = pwd.getpwnam("postgres")
        os.chown(folder, user.pw_uid, user.pw_gid)
    as_user = ["setpriv", f"--reuid={user.pw_uid}", f"--regid={user.pw_gid}", "--clear-groups"] if user else []
    made = output([*as_user, f"{programs}/initdb", "-D", f"{folder}/data", "-U", "app", "-A", "trust", "--no-sync"])
    if not os.path.exists(f"{folder}/data/PG_VERSION"):
        raise RuntimeError(made.decode())
    part.run(
        "postgres",
        [*as_user, f"{programs}/postgres", "-D", f"{folder}/data", "-h", ADDRESS, "-p", "9432", "-k", folder, "-F"],
    )

    at = ["-h", ADDRESS, "-p", "9501", "-U", "app"]
    psql = ["psql", *at, "-d", "postgres", "-qAtX"]
    query = lambda text: output([*psql, "-c", text]).decode().strip()
    part.soon("postgres: a query", lambda: query("SELECT 6 * 7"), "42")

    session = subprocess.Popen(psql, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)

    def ask(text):
        session.stdin.write(text.encode() + b"\n")
        session.stdin.flush()
        return session.stdout.readline().decode().strip()

    ask("CREATE TEMPORARY TABLE mine (n int); INSERT INTO mine VALUES (1); SELECT 1;")

    rows = LARGE // 1024
    got = len(output([*psql, "-c", f"SELECT repeat('x', 1023) FROM generate_series(1, {rows})"]))
    part.report.check("postgres: a large result", got, LARGE)
    query("CREATE TABLE lines (line text)")
    output([*psql, "-c", "COPY lines FROM STDIN"], (b"x" * 1023 + b"\n") * rows)
    part.report.check("postgres: a large copy in", query("SELECT count(*) FROM lines"), str(rows))

    output(["pgbench", *at, "-i", "-q", "postgres"])
    (part.folder / "pipelined.sql").write_text(PIPELINED)
    for name, how in [
        ("sessions of many clients", ["-S"]),
        ("a session for each transaction", ["-S", "-C"]),
        ("pipelines", ["-M", "extended", "-f", str(part.folder / "pipelined.sql")]),
    ]:
        said = output(["pgbench", *at, "-n", "-c", "8", "-j", "2", "-t", "50", *how, "postgres"]).decode()
        done = [line.split(": ")[1] for line in said.splitlines() if line.startswith("number of transactions actually")]
        part.report.check(f"postgres: {name}", done or said, ["400/400"])

    sleeper = subprocess.Popen([*psql, "-c", "SELECT pg_sleep(600)"], stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    active = "SELECT count(*) FROM pg_stat_activity WHERE state = 'active' AND query LIKE 'SELECT pg_sleep%'"
    until(lambda: query(active), "1", SOON)
    sleeper.send_signal(signal.SIGINT)
    said, _ = sleeper.communicate(timeout=SOON)
    part.report.check("postgres: cancel", b"canceling statement due to user request" in said, True)

    part.report.check("postgres: a session that was silent", ask("SELECT n FROM mine;"), "1")
    agent.intend("deny", "app", "postgres")

    def is_cut():
        try:
            return ask("SELECT 1;") != "1"
        except OSError:
            return True

    part.soon("postgres: an intention that denies ends it", is_cut, True)
    part.report.check("postgres: and nobody gets in", "error" in query("SELECT 1"), True)
    session.kill()
    session.wait()
