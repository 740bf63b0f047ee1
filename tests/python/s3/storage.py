"""Runs SeaweedFS with authentication, on HTTP and on HTTPS with a private CA."""

import base64
import contextlib
import json
import os
import pathlib
import subprocess
import time
import urllib.parse
import urllib.request
from collections.abc import Iterator
from typing import Any

from ..harness import Program, ask, until

PORT, HTTPS_PORT = 8333, 8334
ENDPOINT = f"http://127.0.0.1:{PORT}"
DOMAIN = "storage.test"
BUCKET = "backups"
# The filer shows the content of the bucket without S3, and therefore independently of weft's client.
FILER = f"http://127.0.0.1:8888/buckets/{BUCKET}"
# The permissions of each access key.
IDENTITIES = {"admin": ["Admin"], "writer": [f"Write:{BUCKET}"], "reader": ["Read", "List"]}
ROLE = "arn:aws:iam::111122223333:role/weft-snapshots"
# The issuer of service account tokens. The test serves its keys at /keys.
ISSUER = "http://127.0.0.1:8400"
AUDIENCE = "sts.amazonaws.com"


def credentials(name: str) -> dict[str, str]:
    return {"AWS_ACCESS_KEY_ID": name, "AWS_SECRET_ACCESS_KEY": f"hunter2/{name}+"}


@contextlib.contextmanager
def seaweedfs(folder: pathlib.Path, policy: dict[str, Any]) -> Iterator[None]:
    """Starts the server without waiting for it. `ROLE` gets `policy`. The CA is `storage-ca.pem` in `folder`."""
    create_certificates(folder)
    identities = [
        {
            "name": name,
            "credentials": [{"accessKey": name, "secretKey": credentials(name)["AWS_SECRET_ACCESS_KEY"]}],
            "actions": actions,
        }
        for name, actions in IDENTITIES.items()
    ]
    (folder / "s3.json").write_text(json.dumps({"identities": identities}))
    (folder / "iam.json").write_text(json.dumps(iam_settings(policy)))
    (folder / "storage").mkdir()
    command = f"""weed server -dir=storage -ip=127.0.0.1 -master.telemetry=false -master.raftHashicorp
        -master.electionTimeout=100ms -master.heartbeatInterval=50ms -master.volumeSizeLimitMB=256 -volume.max=20
        -volume.minFreeSpace=0 -s3 -s3.config=s3.json -s3.port={PORT} -s3.port.https={HTTPS_PORT} -s3.port.iceberg=0
        -s3.cert.file=storage.pem -s3.key.file=storage-key.pem -s3.domainName={DOMAIN} -s3.iam.config=iam.json"""
    # SeaweedFS has sockets with fixed paths in /tmp, which it must not share with another instance.
    private_tmp = ["unshare", "--mount", "sh", "-c", 'mount --bind . /tmp && cd /tmp && exec "$@"', "sh"]
    environment = {"PATH": os.environ["PATH"], "HOME": "/tmp", "AWS_EC2_METADATA_DISABLED": "true"}
    with Program([*private_tmp, *command.split()], folder / "seaweedfs.log", cwd=folder, env=environment):
        yield


def iam_settings(policy: dict[str, Any]) -> dict[str, Any]:
    """Returns the settings of an STS that exchanges the tokens of `ISSUER` for credentials of `ROLE`."""
    signing_key = base64.b64encode(os.urandom(32)).decode()
    provider = {"issuer": ISSUER, "clientId": AUDIENCE, "jwksUri": f"{ISSUER}/keys"}
    trust = {"Effect": "Allow", "Principal": {"Federated": "*"}, "Action": ["sts:AssumeRoleWithWebIdentity"]}
    role = {"roleName": "weft-snapshots", "roleArn": ROLE, "attachedPolicies": ["snapshots"]}
    return {
        "sts": {"tokenDuration": "1h", "maxSessionLength": "12h", "issuer": "storage", "signingKey": signing_key},
        "providers": [{"name": "cluster", "type": "oidc", "enabled": True, "config": provider}],
        "policy": {"defaultEffect": "Deny"},
        "policies": [{"name": "snapshots", "document": policy}],
        "roles": [role | {"trustPolicy": {"Version": "2012-10-17", "Statement": [trust]}}],
    }


def service_account_token(folder: pathlib.Path) -> tuple[str, dict[str, Any]]:
    """Returns a token of `ISSUER`, and the key set that verifies it."""

    def openssl(arguments: str, data: str = "") -> bytes:
        command = ["openssl", *arguments.split()]
        return subprocess.run(command, cwd=folder, input=data.encode(), capture_output=True, check=True).stdout

    def encoded(data: bytes) -> str:
        return base64.urlsafe_b64encode(data).decode().rstrip("=")

    openssl("genrsa -out issuer.pem 2048")
    modulus = bytes.fromhex(openssl("rsa -in issuer.pem -noout -modulus").decode().partition("=")[2].strip())
    header = {"alg": "RS256", "kid": "1"}
    claims = {"iss": ISSUER, "aud": AUDIENCE, "sub": "weft-snapshots", "exp": int(time.time()) + 3600}
    signed = ".".join(encoded(json.dumps(part).encode()) for part in (header, claims))
    key = header | {"kty": "RSA", "use": "sig", "n": encoded(modulus), "e": "AQAB"}
    return f"{signed}.{encoded(openssl('dgst -sha256 -sign issuer.pem', signed))}", {"keys": [key]}


def create_certificates(folder: pathlib.Path) -> None:
    request = "openssl req -x509 -days 1 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256"
    for options in (
        "-subj /CN=ca -keyout storage-ca-key.pem -out storage-ca.pem",
        f"""-subj /CN=storage -keyout storage-key.pem -out storage.pem -CA storage-ca.pem -CAkey storage-ca-key.pem
            -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:{DOMAIN},DNS:*.{DOMAIN}""",
    ):
        subprocess.run(f"{request} {options}".split(), cwd=folder, capture_output=True, check=True)


def create_bucket() -> None:
    """Waits for the server, and creates the bucket."""
    until(lambda: ask(f"{ENDPOINT}/status") is not None)
    ask(f"{FILER}/", "POST")


def put(key: str, content: bytes) -> None:
    request = urllib.request.Request(f"{FILER}/{urllib.parse.quote(key)}", content, method="PUT")
    request.add_header("Content-Type", "application/octet-stream")
    urllib.request.urlopen(request, timeout=60).close()


def get(key: str) -> bytes:
    with urllib.request.urlopen(f"{FILER}/{urllib.parse.quote(key)}", timeout=60) as response:
        return response.read()


def names(prefix: str) -> list[str]:
    """Returns the sorted names of the objects and folders directly under `prefix`."""
    url = f"{FILER}/{urllib.parse.quote(prefix)}?limit=5000"
    with urllib.request.urlopen(urllib.request.Request(url, headers={"Accept": "application/json"})) as response:
        return sorted(entry["FullPath"].rpartition("/")[2] for entry in json.load(response)["Entries"] or [])
