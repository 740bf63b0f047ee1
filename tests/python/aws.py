"""Tests the `aws-iam` auth method and the guide's page for ECS against moto, which verifies signatures and permissions.

    PYTHON -B -m tests.python.aws WEFT

PYTHON must have moto, its server's dependencies and boto3. Both boto3 and weft sign logins. The test runs in a network
namespace that has only loopback, and every AWS endpoint is set to moto. Prints one line per check, and exits with 1 if
any check fails.
"""

import base64
import contextlib
import http.server
import json
import os
import pathlib
import re
import subprocess
import sys
import tempfile
import threading
import urllib.request
from collections.abc import Iterator
from typing import Any

import boto3
from botocore.awsrequest import AWSPreparedRequest

from .harness import Api, Cluster, Program, Report, ask, in_own_network, print_logs, until
from .harness.report import TextChecks

PAGE = pathlib.Path(__file__).resolve().parents[2] / "docs/src/how-to/ecs.md"
MOTO = "http://127.0.0.1:5000"
ACCOUNT = "111122223333"
ISOLATION = {
    "AWS_ENDPOINT_URL": MOTO,
    "AWS_EC2_METADATA_DISABLED": "true",
    "AWS_DEFAULT_REGION": "eu-west-1",
    "AWS_CONFIG_FILE": os.devnull,
    "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
}
# An access key, with the field names of AWS's responses.
Key = dict[str, str]


def main() -> None:
    in_own_network()
    for name in [name for name in os.environ if name.startswith("AWS_") or name.lower().endswith("_proxy")]:
        del os.environ[name]
    os.environ.update(ISOLATION, MOTO_ACCOUNT_ID=ACCOUNT)
    report = Report("aws")
    with tempfile.TemporaryDirectory() as name:
        folder = pathlib.Path(name)
        (folder / "weft").symlink_to(pathlib.Path(sys.argv[1]).resolve())
        moto = [sys.executable, "-m", "moto.server", "--host=127.0.0.1", "--port=5000"]
        cluster = Cluster(folder, "dc1", {"s1": "127.0.0.1"}, auto_encrypt={"allow_tls": True})
        with Program(moto, folder / "moto.log"), cluster:
            cluster.start_all()
            until(lambda: ask(f"{MOTO}/moto-api/") is not None)
            logins = Logins(cluster, report)
            logins.check_task_definition()
            logins.verify_signatures()
            logins.check_signed_by_boto3()
            logins.check_signed_by_weft()
            logins.check_sidecar()
        if report.failed:
            print_logs(folder)
    sys.exit(1 if report.failed else 0)


class Logins(TextChecks):
    """The guide's auth method and role, and further identities: a user, and roles that must not log in."""

    def __init__(self, cluster: Cluster, report: Report) -> None:
        self.cluster, self.report = cluster, report
        blocks = re.findall(r"^```json\n(.*?)^```$", PAGE.read_text(), re.MULTILINE | re.DOTALL)
        config, self.trust, self.read_role, self.task = (json.loads(block) for block in blocks)
        self.server_id = config["ServerIDHeaderValue"]
        self.admin = {"AccessKeyId": "admin", "SecretAccessKey": "admin"}
        self.web = self.create_role("web", "/weft/", self.read_role)
        read_all = self.read_role | {"Statement": [{"Effect": "Allow", "Action": "iam:Get*", "Resource": "*"}]}
        self.outsider = self.create_role("outsider", "/other/", read_all)
        self.unreadable = self.create_role("unreadable", "/weft/", None)
        iam = client("iam", self.admin)
        user = iam.create_user(UserName="eve", Tags=[{"Key": "service", "Value": "tool"}])["User"]
        iam.put_user_policy(UserName="eve", PolicyName="read", PolicyDocument=json.dumps(read_all))
        self.user = iam.create_access_key(UserName="eve")["AccessKey"]
        config["BoundIAMPrincipalARNs"].append(user["Arn"])
        self.create_method("ecs", config, "${entity_tags.service}")
        plain = {"BoundIAMPrincipalARNs": [f"arn:aws:iam::{ACCOUNT}:role/web", user["Arn"]]}
        self.create_method("plain", plain, "${entity_name}")

    def create_role(self, name: str, path: str, policy: dict[str, Any] | None) -> Key:
        """Creates a role, and returns the credentials that ECS would give to a task with that role."""
        iam, tags = client("iam", self.admin), [{"Key": "service", "Value": name}]
        role = iam.create_role(RoleName=name, Path=path, Tags=tags, AssumeRolePolicyDocument=json.dumps(self.trust))
        if policy:
            iam.put_role_policy(RoleName=name, PolicyName="read-role", PolicyDocument=json.dumps(policy))
        return client("sts", self.admin).assume_role(RoleArn=role["Role"]["Arn"], RoleSessionName="task")["Credentials"]

    def create_method(self, name: str, config: dict[str, Any], service: str) -> None:
        api, config = self.cluster.operator(), config | {"STSEndpoint": MOTO, "IAMEndpoint": MOTO}
        api.put("/acl/auth-method", {"Name": name, "Type": "aws-iam", "Config": config})
        api.put("/acl/binding-rule", {"AuthMethod": name, "BindType": "service", "BindName": service})

    def check_task_definition(self) -> None:
        registered = client("ecs", self.admin).register_task_definition(**self.task)["taskDefinition"]
        names = [container["name"] for container in registered["containerDefinitions"]]
        self.report.check("boto3 and moto accept the guide's task definition", names, ["web", "weft"])

    def verify_signatures(self) -> None:
        """Makes moto verify the signature and the permissions of every further request."""
        request = urllib.request.Request(f"{MOTO}/moto-api/reset-auth", b"0", {"Content-Type": "text/plain"})
        urllib.request.urlopen(request, timeout=10).close()

    def check_signed_by_boto3(self) -> None:
        def log_in(method: str, key: Key, role: str | None = None) -> str:
            body = {"AuthMethod": method, "BearerToken": bearer_token(key, self.server_id, role)}
            try:
                return identity(Api("127.0.0.1").send("POST", "/acl/login", body))
            except RuntimeError as error:
                return str(error)

        for name, got, wanted in [
            ("a role logs in", log_in("plain", self.web), "service web"),
            ("a user logs in", log_in("plain", self.user), "service eve"),
            ("a role logs in by path and tag", log_in("ecs", self.web, "web"), "service web"),
            ("a wrong secret is denied", log_in("plain", with_wrong_secret(self.web)), "SignatureDoesNotMatch"),
            ("an unlisted role is denied", log_in("plain", self.outsider), "is not trusted"),
            ("a role on another path is denied", log_in("ecs", self.outsider, "outsider"), "is not trusted"),
            ("another role's details are denied", log_in("ecs", self.outsider, "web"), "unique id mismatch"),
        ]:
            self.now(f"signed by boto3: {name}", got, wanted)

    def check_signed_by_weft(self) -> None:
        def log_in(method: str, key: Key, *flags: str) -> str:
            with ecs_endpoints(key, {}) as variables:
                command = [self.cluster.folder / "weft", "login", f"-method={method}", "-aws-auto-bearer-token"]
                done = subprocess.run(
                    [*command, "-o=json", *flags],
                    env=ISOLATION | variables,
                    capture_output=True,
                    text=True,
                    check=False,
                )
            return done.stderr if done.returncode else identity(json.loads(done.stdout))

        entity = ["-aws-include-entity", f"-aws-server-id-header-value={self.server_id}"]
        user = [f"-aws-access-key-id={self.user['AccessKeyId']}"]
        user += [f"-aws-secret-access-key={self.user['SecretAccessKey']}"]
        other_iam = "-aws-iam-endpoint=http://127.0.0.1:5001"
        spaces = ["-aws-server-id-header-value=a  b", "-aws-region=eu-west-2", f"-aws-sts-endpoint={MOTO}/"]
        for name, got, wanted in [
            ("a task logs in", log_in("plain", self.web), "service web"),
            ("a task logs in by path and tag", log_in("ecs", self.web, *entity), "service web"),
            ("the key flags take precedence", log_in("ecs", self.web, *entity, *user), "service tool"),
            ("a region and a header with spaces are signed", log_in("plain", self.web, *spaces), "service web"),
            ("a wrong secret is denied", log_in("plain", with_wrong_secret(self.web)), "SignatureDoesNotMatch"),
            ("a missing permission is named", log_in("ecs", self.unreadable, *entity), "Allow iam:GetRole"),
            ("another IAM endpoint is denied", log_in("ecs", self.web, *entity, other_iam), "neither an endpoint"),
            ("a missing flag is named", log_in("ecs", self.web, entity[1]), "-aws-include-entity"),
        ]:
            self.now(f"signed by weft: {name}", got, wanted)

    def check_sidecar(self) -> None:
        """Runs the sidecar with the command, the variables and the health check of the guide's task definition."""
        definition, folder = self.task["containerDefinitions"][1], self.cluster.folder
        application = {"Name": "web", "KnownStatus": "RUNNING", "Health": {"status": "HEALTHY"}}
        network = {"NetworkMode": "awsvpc", "IPv4Addresses": ["127.0.0.7"]}
        task = {
            "Cluster": "shop",
            "TaskARN": f"arn:aws:ecs:eu-west-1:{ACCOUNT}:task/shop/0123abcd",
            "Family": "web",
            "Revision": "1",
            "DesiredStatus": "RUNNING",
            "Containers": [application, {"Name": "weft", "KnownStatus": "RUNNING", "Networks": [network]}],
        }
        environment = ISOLATION | {variable["name"]: variable["value"] for variable in definition["environment"]}
        environment["WEFT_SIDECAR_SERVERS"] = "127.0.0.1"
        environment["WEFT_SIDECAR_CA_CERT"] = next(folder.glob("dc1.keys/**/*-ca.pem")).read_text()
        # The server has the default DNS port in this network namespace.
        environment["WEFT_SIDECAR_DNS_ADDRESS"] = "off"

        def instances() -> list[tuple[str, str]]:
            return [
                (entry["Service"]["Address"] or entry["Node"]["Address"], check["Status"])
                for entry in self.cluster.operator().get("/health/service/web")
                for check in entry["Checks"]
                if check["Name"] == "ECS task"
            ]

        def is_ready() -> bool:
            command = [folder / "weft", *definition["healthCheck"]["command"][2:]]
            return subprocess.run(command, env=environment, capture_output=True, check=False).returncode == 0

        with (
            ecs_endpoints(self.web, task) as variables,
            Program([folder / "weft", *definition["command"]], folder / "sidecar.log", env=environment | variables),
        ):
            self.report.soon("the sidecar logs in and passes its health check", is_ready, True)
            self.report.soon("the instance has the task's address", instances, [("127.0.0.7", "passing")])
            application["Health"] = {"status": "UNHEALTHY"}
            self.report.soon("the instance has the container's health", instances, [("127.0.0.7", "critical")])


def client(service: str, key: Key) -> Any:
    return boto3.client(
        service,
        endpoint_url=MOTO,
        aws_access_key_id=key["AccessKeyId"],
        aws_secret_access_key=key["SecretAccessKey"],
        aws_session_token=key.get("SessionToken"),
    )


def with_wrong_secret(key: Key) -> Key:
    return key | {"SecretAccessKey": "wrong"}


def identity(token: dict[str, Any]) -> str:
    return f"service {token['ServiceIdentities'][0]['ServiceName']}"


class RequestSigned(Exception):
    """Stops boto3 before it sends a request."""


def signed(aws: Any, operation: str, headers: dict[str, str], **parameters: str) -> tuple[str, str, str]:
    """Returns the URL, the headers as JSON, and the body of a request that boto3 has signed."""

    def add_headers(request: Any, **_: object) -> None:
        for name, value in headers.items():
            request.headers[name] = value

    def stop(request: AWSPreparedRequest, **_: object) -> None:
        raise RequestSigned(request)

    aws.meta.events.register("before-sign", add_headers)
    aws.meta.events.register("before-send", stop)
    try:
        getattr(aws, operation)(**parameters)
    except RequestSigned as stopped:
        request = stopped.args[0]
        lists = {name: [text.decode() if isinstance(text, bytes) else text] for name, text in request.headers.items()}
        return request.url, json.dumps(lists), request.body
    raise AssertionError("boto3 sent the request")


def bearer_token(key: Key, server_id: str, role: str | None) -> str:
    """Returns a token in Consul's format. With `role`, the token also asks for the details of that role."""
    headers = {"X-Consul-IAM-ServerID": server_id}
    if role:
        parts = ("POST", *signed(client("iam", key), "get_role", headers, RoleName=role))
        names = [f"X-Consul-IAM-GetEntity-{name}" for name in ("Method", "URL", "Headers", "Body")]
        headers |= dict(zip(names, parts, strict=True))
    encoded = [
        base64.b64encode(part.encode()).decode() for part in signed(client("sts", key), "get_caller_identity", headers)
    ]
    fields = dict(zip(["iam_request_url", "iam_request_headers", "iam_request_body"], encoded, strict=True))
    return json.dumps(fields | {"iam_http_request_method": "POST"})


@contextlib.contextmanager
def ecs_endpoints(key: Key, task: dict[str, Any]) -> Iterator[dict[str, str]]:
    """Serves the credentials and the metadata of a task, and yields the variables with their addresses."""
    credentials = {name: key[name] for name in ("AccessKeyId", "SecretAccessKey")} | {"Token": key["SessionToken"]}
    documents = {"/credentials": credentials, "/v4": {"Name": "weft"}, "/v4/task": task}

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps(documents[self.path]).encode())

        def log_message(self, *_: object) -> None:
            pass

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.02], daemon=True).start()
        url = f"http://127.0.0.1:{server.server_port}"
        yield {"AWS_CONTAINER_CREDENTIALS_FULL_URI": f"{url}/credentials", "ECS_CONTAINER_METADATA_URI_V4": f"{url}/v4"}
        server.shutdown()


if __name__ == "__main__":
    main()
