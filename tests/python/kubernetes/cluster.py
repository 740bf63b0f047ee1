"""Runs and controls a real Kubernetes cluster with two nodes and one machine outside the cluster."""

import contextlib
import json
import pathlib
import re
import subprocess
import uuid

from ..harness import until

ROOT = pathlib.Path(__file__).resolve().parents[3]
SCRIPT = ROOT / "tools/kube-cluster.sh"
APPLICATION = pathlib.Path(__file__).with_name("application.py")
NODES = {"node1": "192.168.77.11", "node2": "192.168.77.12"}
PATIENCE = "--timeout=400s"


def pod_spec(account, node=None, command=("serve",)):
    container = {"name": "app", "image": "application:local", "args": list(command)}
    if command == ("serve",):
        container["readinessProbe"] = {
            "httpGet": {"port": 8000, "path": "/ready"},
            "periodSeconds": 1,
            "timeoutSeconds": 10,
            "failureThreshold": 2,
        }
        container["ports"] = [{"containerPort": 8001}]
    return {"serviceAccountName": account, "containers": [container]} | ({"nodeName": node} if node else {})


def manifest(kind, name, version="v1", metadata=None, **fields):
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name} | (metadata or {}), **fields}


def resource(kind, name, metadata=None, **spec):
    return manifest(kind, name, "consul.hashicorp.com/v1alpha1", metadata, spec=spec)


def workload(name, node=None, replicas=1, metadata=None, service_type="ClusterIP"):
    """Returns a service account, a Deployment and a Service that share one name."""
    template = {"metadata": {"labels": {"app": name}} | (metadata or {}), "spec": pod_spec(name, node)}
    # These port names declare no protocol, so both ports use TCP.
    ports = [{"name": "web", "port": 80, "targetPort": 8000}, {"name": "echo", "port": 5432}]
    return [
        manifest("ServiceAccount", name),
        manifest(
            "Deployment",
            name,
            "apps/v1",
            spec={"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template},
        ),
        manifest("Service", name, spec={"type": service_type, "selector": {"app": name}, "ports": ports}),
    ]


def self_signed(folder, name, *alternative_names):
    """Creates a certificate for names such as `DNS:example.org`. Returns the paths of the certificate and its key."""
    certificate, key = folder / f"{name}.crt", folder / f"{name}.key"
    command = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", f"/CN={name}"]
    command += ["-addext", f"subjectAltName={','.join(alternative_names)}", "-keyout", key, "-out", certificate]
    subprocess.run(command, check=True, capture_output=True)
    return certificate, key


def guide_blocks(page):
    """Returns the YAML blocks of a page in docs/src/how-to."""
    return re.findall(r"(?ms)^```yaml\n(.*?)^```", (ROOT / "docs/src/how-to" / page).read_text())


class KubeCluster:
    def __init__(self, folder, program):
        self.folder, self.program = folder, program
        self.dir = folder / "cluster"

    def script(self, verb, *arguments):
        subprocess.run([SCRIPT, verb, self.dir, *arguments], check=True)

    def start(self):
        self.script("up")
        self.script("weft", self.program.parent)
        self.application_image("application:local")

    def application_image(self, name, *programs):
        files = self.folder / name.split(":")[0]
        copy = '. tools/docker.sh; docker_copy_programs "$0" /usr/bin/python3 "${@:2}"; tar -c --exclude=test --exclude="config-*" /usr/lib/python3.*/ 2>/dev/null | tar -x -C "$0"'
        subprocess.run(
            ["bash", "-ec", f'{copy}; install -d -m1777 "$0/tmp"; cp "$1" "$0"', files, APPLICATION, *programs],
            cwd=ROOT,
            check=True,
        )
        self.script("image", name, files, "/usr/bin/python3", "/application.py")

    def command(self, host, *arguments):
        return [SCRIPT, "exec", self.dir, host, *map(str, arguments)]

    def on(self, host, *arguments, text=None, check=False):
        """Runs a command on `host`, and returns its combined stdout and stderr."""
        done = subprocess.run(
            self.command(host, *arguments),
            input=text or "",
            text=True,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            timeout=450,
            check=False,
        )
        if check and done.returncode:
            raise RuntimeError(f"{arguments}: {done.stdout}")
        return done.stdout.strip()

    def kubectl(self, namespace, *arguments, **options):
        return self.on("control", "kubectl", "-n", namespace, *arguments, **({"check": True} | options))

    def apply(self, namespace, *manifests):
        self.kubectl(
            namespace, "apply", "-f", "-", text=json.dumps({"apiVersion": "v1", "kind": "List", "items": manifests})
        )

    def namespace(self, name, mesh=None):
        self.apply(name, manifest("Namespace", name, metadata={"labels": {"weft/mesh": mesh} if mesh else {}}))
        until(lambda: "default" in self.kubectl(name, "get", "serviceaccounts"))

    def rolled_out(self, namespace, *objects):
        for name in objects:
            self.kubectl(namespace, "rollout", "status", name, PATIENCE)

    def helm(self, verb, *arguments, check=True):
        chart = [ROOT / "deploy/helm/weft", "--set", "image=weft:local"] if verb != "uninstall" else []
        return self.on(
            "control", "helm", verb, "weft", *chart, "-n", "weft", "--wait", PATIENCE, *arguments, check=check
        )

    def upgrade_with(self, values, *arguments):
        """Adds `values`, which is YAML, to the values of the release."""
        (self.folder / "values.yaml").write_text(values)
        self.helm("upgrade", "--reuse-values", "-f", self.folder / "values.yaml", *arguments)

    def apply_ready(self, resources):
        """Applies `resources`, which is YAML, and waits until they are in effect."""
        self.on("control", "kubectl", "apply", "-f", "-", text=resources, check=True)
        self.on(
            "control",
            "kubectl",
            "wait",
            "--for=condition=Ready",
            "--timeout=90s",
            "-f",
            "-",
            text=resources,
            check=True,
        )

    def failed_checks(self):
        return [line for line in self.weft("check", check=False).splitlines() if "FAIL" in line]

    def chart_of(self, commit):
        """Extracts the chart of an earlier commit, and returns its path."""
        extract = 'git -c safe.directory="$PWD" archive "$0" deploy/helm | tar -x -C "$1"'
        subprocess.run(["bash", "-ec", extract, commit, self.folder], cwd=ROOT, check=True)
        return self.folder / "deploy/helm/weft"

    def weft(self, *arguments, **options):
        return self.kubectl("weft", "exec", "-i", "weft-server-0", "--", "/weft", *arguments, **options)

    def pods(self, namespace, selector):
        found = json.loads(self.kubectl(namespace, "get", "pods", "-l", selector, "-o", "json"))["items"]
        return [pod for pod in found if "deletionTimestamp" not in pod["metadata"]]

    def address(self, app, namespace="shop"):
        return self.pods(namespace, f"app={app}")[0]["status"]["podIP"]

    def in_pod(self, app, namespace="shop"):
        name = self.pods(namespace, f"app={app}")[0]["metadata"]["name"]
        return ["kubectl", "-n", namespace, "exec", name, "--", "/usr/bin/python3"]

    def run(self, app, *arguments, namespace="shop"):
        return self.on("control", *self.in_pod(app, namespace), "/application.py", *arguments)

    def get(self, app, url, namespace="shop"):
        return self.run(app, "get", url, namespace=namespace)

    def get_from(self, host, url):
        return self.on(host, "/usr/bin/python3", APPLICATION, "get", url)

    def python(self, app, code):
        return self.on("control", *self.in_pod(app), "-c", code, check=True)

    def events(self, namespace):
        return self.kubectl(
            namespace,
            "get",
            "events",
            "--field-selector=type=Warning",
            "-o",
            r"jsonpath={range .items[*]}{.involvedObject.name} {.reason} {.message}{'\n'}{end}",
        )

    @contextlib.contextmanager
    def meanwhile(self, place, tool, *arguments):
        """Runs a command of application.py in a pod or on a node for the duration of the block.

        Yields a list that is filled with the command's output when the block ends.
        """
        name, printed, is_node = f"weft-test-{uuid.uuid4()}", [], place in NODES
        host, python, program = (
            (place, ["/usr/bin/python3"], APPLICATION)
            if is_node
            else ("control", self.in_pod(place), "/application.py")
        )
        command = self.command(host, *python, program, tool, name, *arguments)
        with subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        ) as running:
            first = running.stdout.readline()
            try:
                assert first == "calling\n", first + running.stdout.read()
                yield printed
            finally:
                self.on(host, *python, "-c", f"open('/tmp/{name}', 'w')")
                printed += running.stdout.read().splitlines()[:8]
                pathlib.Path("/tmp", name).unlink(missing_ok=True)

    @contextlib.contextmanager
    def paused_agent(self, node):
        """Stops the process of a node's agent for the duration of the block."""
        pids = self.on(node, "pgrep", "-f", f"^/weft agent -node={node} ").split()
        assert pids, f"no agent runs on {node}"
        for pid in pids:
            self.on(node, "kill", "-STOP", pid, check=True)
        try:
            yield
        finally:
            for pid in pids:
                self.on(node, "kill", "-CONT", pid)

    def start_machine(self):
        """Starts the agent on the machine `vm`. The agent runs until the cluster is stopped."""
        flags = f"-join-token-file={self.folder}/vm.token -data-dir={self.folder}/vm -hcl='leave_on_terminate = false'"
        self.on(
            "vm",
            "bash",
            "-c",
            f"setsid {self.program} agent {flags} >>{self.folder}/vm.log 2>&1 </dev/null & echo $! >{self.folder}/vm.pid",
            check=True,
        )

    def dig(self, name):
        return self.on("vm", "dig", "+short", "+time=2", "@127.0.0.1", "-p", "8600", name).split()

    def print_state(self):
        print(
            self.kubectl("weft", "get", "pods", "-A", "-o", "wide", check=False),
            self.events("weft"),
            self.events("shop"),
            sep="\n",
        )
        logs = [
            "logs",
            "-l",
            "app.kubernetes.io/part-of=weft",
            "--all-containers",
            "--prefix",
            "--tail=12",
            "--max-log-requests=30",
            "--ignore-errors",
        ]
        print(self.kubectl("weft", *logs, check=False))
