"""Tests `weft snapshot` with S3 URLs, the systemd unit's command and `servers.snapshots`, against SeaweedFS.

    python3 -B -m tests.python.s3 WEFT

Needs `weed`, `openssl` and `faketime`. The test runs in a network namespace that has only loopback, and every command
has an explicit endpoint and no access to instance metadata. Prints one line per check, and exits with 1 if any check
fails.
"""

import base64
import json
import os
import pathlib
import re
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Callable
from typing import Any

from ..harness import Cluster, Report, in_own_network, print_logs
from ..harness.report import TextChecks
from . import proxy, storage
from .proxy import Reply, Request

ROOT = pathlib.Path(__file__).resolve().parents[3]
PAGE = (ROOT / "docs/src/how-to/backup-to-s3.md").read_text()
UNIT = (ROOT / "deploy/systemd/weft-snapshot.service").read_text()
URL = f"s3://{storage.BUCKET}"
THROUGH_PROXY = f"-s3-endpoint={proxy.ENDPOINT}"
NO_KEYS = {"AWS_ACCESS_KEY_ID": "", "AWS_SECRET_ACCESS_KEY": ""}
OLD = "weft-2020-01-01T00-00-00-000Z.snap"
Responder = Callable[[Request], Reply | None]


def main() -> None:
    in_own_network()
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        del os.environ[name]
    report = Report("s3")
    with tempfile.TemporaryDirectory() as name:
        folder = pathlib.Path(name)
        (folder / "weft").symlink_to(pathlib.Path(sys.argv[1]).resolve())
        prepare_mounts(folder)
        cluster = Cluster(folder, "dc1", {"s1": "127.0.0.1", "c1": "127.0.0.2"})
        cluster.agents["s1"].data_dir = pathlib.Path("/var/lib/weft")
        (policy,) = (json.loads(block) for block in blocks("json"))
        with storage.seaweedfs(folder, policy), cluster:
            cluster.start_all()
            storage.create_bucket()
            backups = Backups(cluster, report)
            backups.check_guide()
            backups.check_restore()
            backups.check_retention()
            backups.check_connections()
            backups.check_credentials()
            backups.check_refusals()
            backups.check_bad_input()
            backups.check_failed_uploads()
            backups.check_encryption()
            backups.check_timer()
            backups.check_large_archive()
            backups.check_no_secret_was_printed()
        if report.failed:
            print_logs(folder)
    sys.exit(1 if report.failed else 0)


def prepare_mounts(folder: pathlib.Path) -> None:
    """Provides the package's directories and the storage's host names, in the test's own mount namespace."""
    (folder / "hosts").write_text(f"127.0.0.1 localhost {storage.DOMAIN} {storage.BUCKET}.{storage.DOMAIN}\n")
    subprocess.run(["mount", "--bind", folder / "hosts", "/etc/hosts"], check=True)
    for parent in ("/var/lib", "/var/backups"):
        subprocess.run(["mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", parent], check=True)
        pathlib.Path(parent, "weft").mkdir(mode=0o700)


def blocks(language: str) -> list[str]:
    return re.findall(rf"^```{language}\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL)


def only(method: str, part: str, respond: Responder) -> Responder:
    """Applies `respond` to the requests with this method and with `part` in their target, and forwards the others."""
    return lambda request: (respond if request.method == method and part in request.target else Request.forward)(
        request
    )


class Backups(TextChecks):
    def __init__(self, cluster: Cluster, report: Report) -> None:
        self.folder, self.api, self.report = cluster.folder, cluster.operator(), report
        self.environment = storage.credentials("admin") | {
            "PATH": f"{self.folder}:{os.environ['PATH']}",
            "WEFT_HTTP_ADDR": f"{cluster.agents['c1'].address}:8500",
            "WEFT_HTTP_TOKEN": self.api.token,
            "AWS_ENDPOINT_URL": storage.ENDPOINT,
            "AWS_EC2_METADATA_DISABLED": "true",
        }
        self.secrets = ["hunter2", self.api.token]
        self.printed: list[str] = []

    def run(self, command: str, **variables: str) -> subprocess.CompletedProcess[str]:
        options: dict[str, Any] = {"capture_output": True, "text": True, "cwd": self.folder, "timeout": 120}
        done = subprocess.run(["sh", "-ec", command], env=self.environment | variables, check=False, **options)
        self.printed += [done.stdout, done.stderr]
        return done

    def expect(self, name: str, command: str, code: int, *texts: str, **variables: str) -> None:
        """Checks the exit code of `weft snapshot COMMAND`, and that its output contains all `texts`."""
        done = self.run(f"weft snapshot {command}", **variables)
        output = done.stdout + done.stderr
        is_expected = done.returncode == code and all(text in output for text in texts)
        self.report.check(name, (done.returncode, texts if is_expected else output), (code, texts))

    def result(self, command: str) -> Any:
        done = self.run(f"weft snapshot {command} -o json")
        if done.returncode:
            raise RuntimeError(f"{command}: {done.stderr}")
        return json.loads(done.stdout)

    def check_guide(self) -> None:
        for block in (block for block in blocks("bash") if block.startswith("weft snapshot")):
            done = self.run(block)
            self.report.check(f"the guide's `{block.splitlines()[0]}`", done.returncode and done.stderr, 0)

    def check_restore(self) -> None:
        self.api.put("/kv/color", "red")
        prefix = "a b+c=ü%20&/"
        first = self.result(f"save -verify '{URL}/{prefix}'")["file"]
        self.api.put("/kv/color", "green")
        second = self.result(f"save '{URL}/{prefix}'")["file"]
        names = [url.rpartition("/")[2] for url in (first, second)]
        self.report.check("keys with special characters are stored literally", storage.names(prefix), names)
        listed = [(archive["file"], archive["size"]) for archive in self.result(f"list '{URL}/{prefix}'")]
        sizes = [len(storage.get(prefix + name)) for name in names]
        self.report.check("list shows the archives, the oldest first", listed, [(first, sizes[0]), (second, sizes[1])])
        (self.folder / "copy.snap").write_bytes(storage.get(prefix + names[0]))
        inspected = self.result(f"inspect '{first}'")
        self.report.check("the object is an ordinary archive", inspected, self.result("inspect copy.snap"))
        self.result(f"restore '{first}'")
        self.report.check("an object is restored", self.run("weft kv get color").stdout, "red\n")
        restored = self.result(f"restore '{URL}/{prefix}'")["file"]
        color = self.run("weft kv get color").stdout
        self.report.check("a prefix selects its newest archive", (restored, color), (second, "green\n"))
        for name, content in (("torn", storage.get(prefix + names[0])[:300]), ("empty", b"")):
            storage.put(f"damaged/{name}", content)
            self.expect(f"a damaged object is rejected: {name}", f"restore {URL}/damaged/{name}", 1, "verifying")
        self.report.check("and changes nothing", self.run("weft kv get color").stdout, "green\n")

    def check_retention(self) -> None:
        # More archives than fit on one page of a listing.
        old = [f"weft-{year}-01-01T00-00-00-000Z.snap" for year in range(1000, 2010)]
        others = ["notes.txt", "weft-before-upgrade.snap", f"{OLD}.gpg", "weft-2999-01-01T00-00-00-000Z.snap"]
        for key in [*(f"kept/{name}" for name in old + others), f"kept/weft-dc2/{OLD}", f"kept-too/{OLD}"]:
            storage.put(key, b"old")
        saved = self.result(f"save -verify -keep=1008 {URL}/kept/")
        self.report.check("-keep removes the oldest", saved["removed"], [f"{URL}/kept/{name}" for name in old[:3]])
        wanted = {*old[3:], *others, "weft-dc2", saved["file"].rpartition("/")[2]}
        self.report.check("and nothing else under the prefix", wanted ^ set(storage.names("kept/")), set())
        elsewhere = storage.names("kept/weft-dc2/") + storage.names("kept-too/")
        self.report.check("nor under other prefixes", elsewhere, [OLD, OLD])
        self.result(f"save {URL}")
        saved = self.result(f"save -keep=1 {URL}")
        self.report.check("a bucket is a prefix too", len(saved["removed"]), 1)

    def check_connections(self) -> None:
        save = f"save -verify -keep=1 -s3-endpoint=https://{storage.DOMAIN}:{storage.HTTPS_PORT} {URL}/tls/"
        self.expect("an unknown CA is rejected", save, 5, "invalid peer certificate", "-s3-ca-file")
        self.expect("HTTPS with a private CA", f"{save} -s3-ca-file=storage-ca.pem", 0, "Saved")
        self.expect(
            "HTTPS in virtual-host style",
            save,
            0,
            "Saved",
            AWS_CA_BUNDLE="storage-ca.pem",
            WEFT_S3_ADDRESSING="virtual",
        )
        with proxy.serving(Request.forward) as received:
            options = f"-s3-endpoint=http://{storage.DOMAIN}:{proxy.PORT} -s3-addressing=virtual -s3-region=fr-par"
            self.result(f"save {options} {URL}/tls/named.snap")
        sent = [(one.headers["host"], one.target, "/fr-par/s3/" in one.headers["authorization"]) for one in received]
        wanted = [(f"{storage.BUCKET}.{storage.DOMAIN}:{proxy.PORT}", "/tls/named.snap", True)]
        self.report.check("the host name has the bucket, and the signature has the region", sent, wanted)

    def check_credentials(self) -> None:
        secret = storage.credentials("admin")["AWS_SECRET_ACCESS_KEY"]
        profile = f"aws_access_key_id = admin\naws_secret_access_key = {secret}\nendpoint_url = {storage.ENDPOINT}\n"
        (self.folder / "aws-config").write_text(f"[profile backups]\n{profile}")
        variables = NO_KEYS | {"AWS_CONFIG_FILE": "aws-config", "AWS_PROFILE": "backups", "AWS_ENDPOINT_URL": ""}
        self.expect("a profile provides the keys and the endpoint", f"list {URL}/tls/", 0, ".snap", **variables)
        self.expect("an upload needs only s3:PutObject", f"save {URL}/drop/", 0, **storage.credentials("writer"))

        token, keys = storage.service_account_token(self.folder)
        (self.folder / "token").write_text(token)
        self.secrets.append(token)
        variables = NO_KEYS | {"AWS_ROLE_ARN": storage.ROLE, "AWS_WEB_IDENTITY_TOKEN_FILE": "token"}
        variables["AWS_ENDPOINT_URL_STS"] = f"https://{storage.DOMAIN}:{storage.HTTPS_PORT}"
        save = f"save -verify -keep=1 -s3-ca-file=storage-ca.pem {THROUGH_PROXY} {URL}"
        serve_keys = only("GET", "/keys", lambda _: Reply(200, json.dumps(keys).encode()))
        with proxy.serving(serve_keys) as received:
            self.expect("web identity, with the guide's policy", f"{save}/weft/dc1/", 0, "Saved", **variables)
            self.expect("the policy allows no other prefix", f"{save}/other/", 4, "s3:PutObject", **variables)
        tokens = {one.headers.get("x-amz-security-token") for one in received if one.target != "/keys"}
        self.report.check("each run has sent its session token", (len(tokens), None in tokens), (2, False))
        self.secrets += filter(None, tokens)

        def expire_first(request: Request) -> Reply:
            if request.target == "/keys":
                return Reply(200, json.dumps(keys).encode())
            if request.headers["x-amz-security-token"] == received[0].headers["x-amz-security-token"]:
                return proxy.error(400, "ExpiredToken")
            return request.forward()

        with proxy.serving(expire_first) as received:
            self.expect("expired credentials are renewed", f"{save}/weft/dc1/", 0, "Saved", **variables)

    def check_refusals(self) -> None:
        save = f"save {URL}/refused/"
        self.expect("no credentials", save, 78, "set AWS_ACCESS_KEY_ID", **NO_KEYS)
        self.expect("an unknown key", save, 4, "check AWS_ACCESS_KEY_ID", **storage.credentials("other"))
        self.expect("a wrong secret", save, 4, "check AWS_SECRET_ACCESS_KEY", AWS_SECRET_ACCESS_KEY="hunter2")
        self.expect("a missing permission", save, 4, "allow s3:PutObject", **storage.credentials("reader"))
        self.expect("an ACL token without permissions", save, 4, "Permission denied", WEFT_HTTP_TOKEN="")
        self.expect("a wrong bucket", "verify s3://missing/a.snap", 3, "NoSuchBucket", "bucket's name")
        self.expect("a wrong bucket in a listing", "list s3://missing/", 3, "NoSuchBucket")
        self.expect("a wrong object", f"restore {URL}/missing.snap", 3, "NoSuchKey", "weft snapshot list")
        self.expect("a prefix without archives", f"restore {URL}/damaged/", 3, "there is no archive")
        done = self.run(f"faketime -f -2h weft snapshot list {URL}/")
        self.now("a wrong clock", f"{done.returncode} {done.stderr}", "differ by 120 minutes")
        # SeaweedFS accepts every region, so the proxy responds as Amazon S3 does.
        with proxy.serving(lambda _: proxy.error(301, "PermanentRedirect", x_amz_bucket_region="eu-west-1")):
            self.expect("a wrong region", f"{save} {THROUGH_PROXY}", 78, "set -s3-region or AWS_REGION to eu-west-1")
        with proxy.serving(lambda one: proxy.error(400, "InvalidToken", one.headers["x-amz-security-token"])):
            variables = {"AWS_SESSION_TOKEN": "hunter2"}
            self.expect("an invalid session token", f"{save} {THROUGH_PROXY}", 4, "AWS_SESSION_TOKEN", **variables)
        self.report.check("none of them has stored anything", "refused" in storage.names(""), False)

    def check_bad_input(self) -> None:
        with proxy.serving(Request.forward) as received:
            for command, text in (
                (f"save -keep=2 {URL}/weft", f"ends with a slash: {URL}/weft/"),
                (f"list {URL}/weft", "needs a prefix"),
                ("save s3://admin:hunter2@backups/", "must not contain credentials"),
                (f"restore '{proxy.ENDPOINT}/a.snap?X-Amz-Signature=hunter2'", "http:// are not supported"),
                ("save -s3-region=eu-west-1 local.snap", "need a URL"),
                (f"save -s3-region=eu/west {URL}/", "is not a region"),
                (f"save -s3-endpoint=http://admin:hunter2@127.0.0.1:{proxy.PORT} {URL}/", "without credentials"),
                (f"save -s3-addressing=virtual {URL}/", "is not a host name"),
                (f"save -s3-encryption=AES256 -s3-kms-key=a {URL}/", "needs the encryption aws:kms"),
            ):
                self.expect(f"`{command}` is a usage error", command, 2, text, AWS_ENDPOINT_URL=proxy.ENDPOINT)
            variables = {"AWS_ENDPOINT_URL": proxy.ENDPOINT, "WEFT_S3_ENCRYPTION": "yes"}
            self.expect("so is an invalid variable", f"save {URL}/", 2, "WEFT_S3_ENCRYPTION", **variables)
        self.report.check("none of them has sent a request", received, [])

    def expect_failure(self, name: str, respond: Responder, code: int, text: str, new: int = 0) -> list[Request]:
        """Checks that a save with `-keep=1` fails, keeps the older archive, and leaves `new` further objects."""
        prefix = re.sub(r"\W+", "-", name) + "/"
        storage.put(prefix + OLD, b"old")
        with proxy.serving(respond) as received:
            self.expect(name, f"save -verify -keep=1 {THROUGH_PROXY} {URL}/{prefix}", code, text)
        names = storage.names(prefix)
        self.report.check(f"{name}: the older archive remains", (names[:1], len(names)), ([OLD], 1 + new))
        return received

    def check_failed_uploads(self) -> None:
        def flip_a_bit(request: Request) -> Reply:
            reply = request.forward()
            reply.body = reply.body[:-1] + bytes([reply.body[-1] ^ 1])
            return reply

        def damage_upload(request: Request) -> Reply:
            request.body = request.body[::-1]
            return request.forward()

        unavailable = only("PUT", "", lambda _: proxy.error(503, "SlowDown"))
        received = self.expect_failure("the storage is unavailable", unavailable, 5, "SlowDown")
        self.report.check("after four attempts", [one.method for one in received], ["PUT"] * 4)
        self.expect_failure("the server is not S3", lambda _: Reply(200, b"<html/>"), 1, "it has no ETag")
        self.expect_failure("the upload is damaged", only("PUT", "", damage_upload), 1, "Error uploading")
        self.expect_failure("the storage damages data", only("GET", ".snap", flip_a_bit), 1, "was removed again")
        lost = only("PUT", "", lambda _: Reply(200, headers={"etag": '"1"'}))
        self.expect_failure("the storage loses the upload", lost, 3, "NoSuchKey")
        outdated = f"<ListBucketResult><Contents><Key>{{}}{OLD}</Key><Size>3</Size></Contents></ListBucketResult>"
        listing = only("GET", "list-type", lambda _: Reply(200, outdated.format("the-listing-is-outdated/").encode()))
        self.expect_failure("the listing is outdated", listing, 1, "does not list it", new=1)
        denied = only("DELETE", "", lambda _: proxy.error(403, "AccessDenied"))
        self.expect_failure("deletion is denied", denied, 4, "allow s3:DeleteObject", new=1)

    def check_encryption(self) -> None:
        header = "x-amz-server-side-encryption"
        with proxy.serving(Request.forward) as received:
            save = f"save -verify {THROUGH_PROXY} {URL}/encrypted/"
            self.expect("server-side encryption is confirmed", f"{save} -s3-encryption=AES256", 0, "Saved")
        (name,) = storage.names("encrypted/")
        stored = received[-1].forward()
        self.report.check("the storage reports that the object is encrypted", stored.headers.get(header), "AES256")

        def ignore_encryption(request: Request) -> Reply:
            reply = request.forward()
            reply.headers.pop(header, None)
            return reply

        with proxy.serving(ignore_encryption):
            self.expect("ignored encryption is an error", f"{save} -s3-encryption=AES256", 1, "did not confirm")
        self.report.check("and the object is removed", storage.names("encrypted/"), [name])
        # This SeaweedFS has no key management service, so only the request is checked.
        with proxy.serving(lambda _: Reply(200, headers={"etag": '"1"', header: "aws:kms"})) as received:
            self.result(f"save {THROUGH_PROXY} -s3-kms-key=alias/weft {URL}/encrypted/")
        sent = [received[0].headers.get(name) for name in (header, f"{header}-aws-kms-key-id")]
        self.report.check("a KMS key is requested", sent, ["aws:kms", "alias/weft"])

    def run_unit(self, **variables: str) -> int:
        """Runs the command of `weft-snapshot.service`. `variables` are the content of `snapshot.env`."""
        defaults = dict(re.findall(r"^Environment=(\w+)=(.*)$", UNIT, re.MULTILINE))
        (command,) = re.findall(r"^ExecStart=/usr/bin/(.*)$", UNIT, re.MULTILINE)
        return self.run(command, **defaults | variables).returncode

    def finding(self) -> str:
        return self.run("weft check -only=servers.snapshots -o json", WEFT_HTTP_ADDR="127.0.0.1:8500").stdout

    def check_timer(self) -> None:
        self.now("without a snapshot, the check warns", self.finding(), "there is no snapshot")
        (settings,) = blocks("ini")
        destination = dict(line.split("=", 1) for line in shlex.split(settings))["WEFT_SNAPSHOT_DESTINATION"]
        variables = {"WEFT_SNAPSHOT_DESTINATION": destination, "WEFT_SNAPSHOT_KEEP": "2"}
        codes = [self.run_unit(**variables) for _ in range(3)]
        kept = storage.names(destination.removeprefix(f"{URL}/"))
        self.report.check("the unit saves to the guide's destination, with retention", (codes, len(kept)), ([0] * 3, 2))
        self.now("the check passes, and names the destination", self.finding(), f"ago, in {destination}")
        self.report.check(
            "a failed upload fails the unit", self.run_unit(**variables, AWS_SECRET_ACCESS_KEY="hunter2"), 4
        )
        self.now("and the check reports its error", self.finding(), "SignatureDoesNotMatch")
        self.run_unit(WEFT_SNAPSHOT_DESTINATION="s3://admin:hunter2@backups/")
        self.now("also for an invalid destination", self.finding(), "invalid S3 URL")
        self.printed.append(pathlib.Path("/var/backups/weft/status.json").read_text())
        self.report.check("without settings, the unit saves to its directory", self.run_unit(), 0)
        self.report.check("which list shows", len(self.result("list /var/backups/weft")), 1)
        self.now("and the check passes again", self.finding(), '"Status": "passing"')

    def check_large_archive(self) -> None:
        values = [base64.b64encode(os.urandom(375_000)).decode() for _ in range(23)]
        for number, value in enumerate(values):
            self.api.put(f"/kv/large/{number}", value)
        dropped: set[str] = set()

        def drop_second_parts_once(request: Request) -> Reply | None:
            is_second = "partNumber=2" in request.target or "if-match" in request.headers
            if is_second and request.method not in dropped:
                dropped.add(request.method)
                return None
            return request.forward()

        with proxy.serving(drop_second_parts_once) as received:
            self.result(f"save -verify -s3-encryption=AES256 {THROUGH_PROXY} {URL}/large.snap")
        methods = " ".join(one.method for one in received)
        self.report.check(
            "only a failed part of a large archive is repeated", methods, "POST PUT PUT PUT POST HEAD GET GET GET"
        )
        self.api.put("/kv/large/22", "changed")
        self.result(f"restore {URL}/large.snap")
        self.report.check(
            "a large archive is restored", self.run("weft kv get large/22").stdout == values[22] + "\n", True
        )
        late_error = only("POST", "uploadId", lambda _: proxy.error(200, "InternalError"))
        received = self.expect_failure("an error follows the status 200", late_error, 5, "InternalError")
        self.report.check(
            "the upload is aborted", (received[-1].method, "uploadId" in received[-1].target), ("DELETE", True)
        )
        self.expect("a large upload with a wrong secret", f"save {URL}/large.snap", 4, AWS_SECRET_ACCESS_KEY="hunter2")

    def check_no_secret_was_printed(self) -> None:
        leaks = [text for text in self.printed if any(secret in text for secret in self.secrets)]
        self.report.check("no output contains a secret", leaks, [])


if __name__ == "__main__":
    main()
