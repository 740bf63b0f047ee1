"""Tests that Terraform's Consul provider reads back exactly what it wrote, so that a second plan is empty.

    python3 -B -m tests.python.hashicorp.terraform WEFT [FIRST_SEED LAST_SEED]

Applies `terraform.tf`, and then the random resources of each seed. If seeds are given, only those seeds run.
Needs `tofu`, openssl, and the provider in the filesystem mirror $WEFT_TERRAFORM_PLUGINS. Prints one line per
check, and exits with 1 if any check fails.
"""

import contextlib
import datetime
import json
import os
import pathlib
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from typing import Any

from ..harness import Api, Cluster, Report, in_own_network
from .generated_entries import Generator

SEEDS = range(1, 3)
COMMAND_SECONDS_MAX = 180
MODULE = pathlib.Path(__file__).with_suffix(".tf")
SETTINGS = {
    "required_providers": {"consul": {"source": "registry.terraform.io/hashicorp/consul"}},
    "backend": {"consul": {"path": "terraform/state", "gzip": True}},
}


def main() -> None:
    weft, *seeds = sys.argv[1:]
    if not shutil.which("tofu") or "WEFT_TERRAFORM_PLUGINS" not in os.environ:
        sys.exit("cannot run here: needs `tofu` on PATH and the provider in $WEFT_TERRAFORM_PLUGINS")
    in_own_network()
    # The maximum lifetime of a token is one day.
    expiration = datetime.datetime.now(datetime.UTC) + datetime.timedelta(hours=23)
    report, given = Report("terraform"), create_pem() | {"expiration": f"{expiration:%Y-%m-%dT%H:%M:%SZ}"}
    if not seeds:
        with workspace(weft, report, "module") as terraform:
            check_module(terraform, given)
    for seed in range(int(seeds[0]), int(seeds[-1]) + 1) if seeds else SEEDS:
        with workspace(weft, report, f"seed {seed}") as terraform:
            terraform.write("generated.tf.json", {"resource": Generator(seed, given).resources()})
            terraform.apply_and_plan()
            terraform.destroy()
    print(f"terraform: {report.failed} failed" if report.failed else "terraform: all passed")
    sys.exit(1 if report.failed else 0)


class Terraform:
    """A Terraform working directory whose state is stored in the cluster."""

    def __init__(self, folder: pathlib.Path, api: Api, report: Report, name: str) -> None:
        self.folder, self.api, self.report, self.name = folder, api, report, name
        folder.mkdir()
        (folder / "empty.tfrc").touch()
        self.write("settings.tf.json", {"terraform": SETTINGS})
        self.environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(folder),
            "TF_CLI_CONFIG_FILE": str(folder / "empty.tfrc"),
            "CONSUL_HTTP_ADDR": f"{api.address}:8500",
            "CONSUL_HTTP_TOKEN": api.token,
            # Collect garbage less often. These short commands would otherwise spend much of their time on it.
            "GOGC": "400",
        }

    def write(self, file: str, content: object) -> None:
        (self.folder / file).write_text(json.dumps(content))

    def apply_and_plan(self) -> None:
        self.step("init", f"-plugin-dir={os.environ['WEFT_TERRAFORM_PLUGINS']}")
        self.step("apply", "-auto-approve")
        planned = self.run("plan", "-json", "-detailed-exitcode", "-out=plan")
        self.check(
            "the second plan is empty",
            planned.returncode,
            errors(planned) + (self.changes() if planned.returncode == 2 else []),
        )

    def destroy(self) -> None:
        self.step("destroy", "-auto-approve")

    def changes(self) -> list[str]:
        """Returns one line for each change in the saved plan."""
        lines = []
        for resource in json.loads(self.run("show", "-json", "plan").stdout).get("resource_changes", []):
            change = resource["change"]
            if change["actions"] != ["no-op"]:
                found = differences(change) if change["before"] and change["after"] else []
                lines += [f"{resource['address']}: {line}" for line in found or [" and ".join(change["actions"])]]
        return lines

    def step(self, command: str, *options: str) -> None:
        result = self.run(command, "-json", *options)
        self.check(f"{command} succeeds", result.returncode, errors(result))

    def check(self, what: str, exit_code: int, details: list[str]) -> None:
        self.report.check(f"{self.name}: {what}", exit_code, 0)
        for line in details if exit_code else []:
            print(f"      {self.name}: {line}", flush=True)

    def run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        options = {
            "cwd": self.folder,
            "env": self.environment,
            "stdin": subprocess.DEVNULL,
            "timeout": COMMAND_SECONDS_MAX,
        }
        return subprocess.run(["tofu", *arguments], capture_output=True, text=True, check=False, **options)


@contextlib.contextmanager
def workspace(weft: str, report: Report, name: str) -> Iterator[Terraform]:
    """Yields a working directory with a new cluster, so that seeds are independent and can be replayed alone."""
    with tempfile.TemporaryDirectory() as temporary:
        folder = pathlib.Path(temporary)
        (folder / "weft").symlink_to(os.path.realpath(weft))
        with Cluster(
            folder, "dc1", {"s1": "127.0.0.11", "c1": "127.0.0.21"}, acl={"readable_secrets": True}
        ) as cluster:
            cluster.start_all()
            yield Terraform(folder / "terraform", cluster.agents["c1"].api, report, name)


def check_module(terraform: Terraform, given: dict[str, str]) -> None:
    shutil.copy(MODULE, terraform.folder)
    terraform.write("terraform.tfvars.json", {"public_key": given["public"], "expiration_time": given["expiration"]})
    terraform.apply_and_plan()
    outputs = {name: output["value"] for name, output in json.loads(terraform.run("output", "-json").stdout).items()}
    # The provider outputs the secret without validating it, so check that the secret really authenticates.
    token = Api(terraform.api.address, outputs.get("secret", "")).try_get("/acl/token/self") or {}
    terraform.report.check("module: the secret is that of the token", token.get("Description"), "for web")
    read = outputs.get("read", {})
    terraform.report.check("module: data sources have results", bool(read), True)
    for name, (got, wanted) in read.items():
        terraform.report.check(f"module: data source {name}", got, wanted)
    terraform.destroy()


def errors(result: subprocess.CompletedProcess[str]) -> list[str]:
    messages = [json.loads(line) for line in result.stdout.splitlines() if line.startswith("{")]
    found = [message["diagnostic"] for message in messages if message.get("diagnostic", {}).get("severity") == "error"]
    lines = [" ".join(f"{error.get('address', '')}: {error['summary']} {error['detail']}".split()) for error in found]
    return lines + result.stderr.splitlines()


def differences(change: dict[str, Any]) -> list[str]:
    """Returns one line for each path at which the configuration differs from the value that the provider read."""
    unknown = {key for key, value in change["after_unknown"].items() if value is True}
    # The provider fills in both `config` and `config_json`, but compares only the one that was written.
    ignored = unknown | {key for key in ("config", "config_json") if not change["after"].get(key)}
    written, read = (
        leaves({key: value for key, value in change[side].items() if key not in ignored})
        for side in ("after", "before")
    )
    paths = [path for path in sorted(written | read) if written.get(path) != read.get(path)]
    # Go encodes unset non-pointer structs as empty objects. Report those only if nothing else differs.
    paths = [path for path in paths if path in written or read[path] != {}] or paths
    return [f"{path}: wrote {written.get(path)!r:.80}, read {read.get(path)!r:.80}" for path in paths]


def leaves(value: Any, path: str = "") -> dict[str, Any]:
    """Flattens `value` into a map from path to value, without the empty values that Go omits.

    An object that has only empty values is kept as `{}`, because it may be a pointer in Go.
    """
    if path == ".config_json" and value:
        # The provider ignores the status.
        value = json.loads(value) | {"Status": None}
    if not isinstance(value, dict | list):
        return {path[1:]: value} if value else {}
    items = value.items() if isinstance(value, dict) else enumerate(value)
    found = {at: leaf for key, item in items for at, leaf in leaves(item, f"{path}.{key}").items()}
    return found or ({path[1:]: {}} if isinstance(value, dict) else {})


def create_pem() -> dict[str, str]:
    def openssl(arguments: str, text: str = "") -> str:
        return subprocess.run(
            ["openssl", *arguments.split()], input=text, capture_output=True, text=True, check=True, timeout=60
        ).stdout

    both = openssl(
        "req -x509 -newkey rsa:2048 -nodes -keyout - -subj /CN=shop.example -addext subjectAltName=DNS:shop.example"
    )
    return {"certificate": openssl("x509", both), "key": openssl("pkey", both), "public": openssl("pkey -pubout", both)}


if __name__ == "__main__":
    main()
