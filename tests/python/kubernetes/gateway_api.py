"""Replays the 49 core tests of Gateway API 1.6.1 from a checkout of its repository.

This is not a run of the official conformance suite. The definitions and manifests are applied unchanged, except
that the backends are this test's application, and nginx for gRPC. Requests and expected responses are parsed
from the Go sources. All namespaces are in the mesh, and all calls are allowed.
"""

import collections
import json
import re
import shlex
import subprocess

from ..harness import last_result
from .cluster import PATIENCE, manifest

INFRA, MESH, WEB = (f"gateway-conformance-{name}" for name in ("infra", "mesh", "web-backend"))
GOOD = "Accepted ResolvedRefs"
# Expected statuses by test and object, for objects that are not simply accepted, resolved and programmed.
#
# A Gateway's status is the reason of `Accepted`, followed by the route count and the reasons of each listener. A
# route's status is its reasons. `*` matches all other Gateways.
STATUSES = {
    "gateway-invalid-listeners-unsupported-protocol": {
        "gateway-only-unsupported-protocols": "False ListenersNotValid, invalid 0 UnsupportedProtocol ResolvedRefs Invalid no kinds",
        "gateway-supported-and-unsupported-protocols": f"True ListenersNotValid, http 0 {GOOD} Programmed, invalid 0 UnsupportedProtocol ResolvedRefs Invalid no kinds",
    },
    "gateway-invalid-parameters-ref": {"*": "False InvalidParameters"},
    "gateway-invalid-route-kind": {
        "gateway-only-invalid-route-kind": "http 0 Accepted InvalidRouteKinds Programmed no kinds",
        "*": "http 0 Accepted InvalidRouteKinds Programmed",
    },
    "gateway-invalid-tls-configuration": {"*": "https 0 Accepted InvalidCertificateRef"},
    "gateway-secret-invalid-reference-grant": {"*": "https 0 Accepted RefNotPermitted"},
    "gateway-secret-missing-reference-grant": {"*": "https 0 Accepted RefNotPermitted"},
    "gateway-with-attached-routes": {
        "gateway-with-one-attached-route": f"http 1 {GOOD}",
        "gateway-with-two-attached-routes": f"http 2 {GOOD}",
        "*": "tls 1 Accepted InvalidCertificateRef Invalid",
        "http-route-not-accepted": "NoMatchingListenerHostname",
        "http-route-4": "BackendNotFound",
    },
    "httproute-hostname-intersection": {
        "httproute-hostname-intersection": f"listener-1 2 {GOOD} Programmed, listener-2 1 {GOOD} Programmed, listener-3 1 {GOOD}",
        "no-intersecting-hosts": "NoMatchingListenerHostname",
    },
    "httproute-invalid-backendref-unknown-kind": {"invalid-backend-ref-unknown-kind": "Accepted InvalidKind"},
    "httproute-invalid-cross-namespace-backend-ref": {
        "invalid-cross-namespace-backend-ref": "Accepted RefNotPermitted"
    },
    "httproute-invalid-cross-namespace-parent-ref": {
        "invalid-cross-namespace-parent-ref": "NotAllowedByListeners ResolvedRefs"
    },
    "httproute-invalid-nonexistent-backendref": {"invalid-nonexistent-backend-ref": "Accepted BackendNotFound"},
    "httproute-invalid-parentref-not-matching-section-name": {
        "httproute-listener-not-matching-section-name": "NoMatchingParent"
    },
    "httproute-invalid-reference-grant": {"reference-grant": "Accepted RefNotPermitted"},
    "httproute-partially-invalid-via-invalid-reference-grant": {"invalid-reference-grant": "Accepted RefNotPermitted"},
    # This test's manifest also refers to a Service that does not exist, with weight 0.
    "mesh/grpcroute-weight": {"mesh-grpc-weighted-backends": "Accepted"},
}
OTHERS = """gateway-modify-listeners gateway-observed-generation-bump gateway-secret-reference-grant-all-in-namespace
gateway-secret-reference-grant-specific gatewayclass-observed-generation-bump grpcroute-exact-method-matching grpcroute-header-matching
grpcroute-listener-hostname-matching grpcroute-weight httproute-cross-namespace httproute-exact-path-matching httproute-header-matching
httproute-https-listener httproute-listener-hostname-matching httproute-matching httproute-matching-across-routes httproute-multiple-gateways
httproute-observed-generation-bump httproute-omitted-backendrefs httproute-path-match-order httproute-redirect-host-and-status
httproute-reference-grant httproute-request-header-modifier httproute-service-types httproute-simple-same-namespace httproute-weight
mesh/httproute-matching mesh/httproute-redirect-host-and-status mesh/httproute-request-header-modifier mesh/httproute-simple-same-namespace
mesh/httproute-weight mesh/mesh-basic mesh/mesh-split"""
TESTS = sorted([*STATUSES, *OTHERS.split()])
GRPC_SERVICE = "/gateway_api_conformance.echo_basic.grpcecho.GrpcEcho/"
NGINX = "daemon off; master_process off; user root; pid /tmp/pid; events {} http { access_log off; %s server { listen %d http2; add_header X-Pod $hostname; default_type application/grpc; return 200; } }"
TEMPORARY = " ".join(f"{kind}_temp_path /tmp;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
Case = collections.namedtuple(
    "Case", "gateway host path headers status backend seen absent location", defaults=["", "/", {}, 200, "", {}, [], ""]
)


def literal(pattern, text, default=""):
    return found[1] if (found := re.search(pattern, text)) else default


def pairs(text):
    return dict(re.findall(r'"([^"]+)":\s*"([^"]*)"', literal(r"map\[string\]string\{([^}]*)\}", text)))


def cases(source):
    """Parses the Go source of a test, and yields each request with its expected response."""
    source = re.sub(
        r"(?m)^\s*//.*\n|(Request: &http.ExpectedRequest\{)\s*Request:", lambda found: found[1] or "", source
    )
    starts = [found.start() for found in re.finditer(r"\bRequest:\s+http\.Request\{|\bEcho\w*Request:", source)]
    for start, end in zip(starts, [*starts[1:], len(source)]):
        sent, _, seen = source[start:end].partition("ExpectedRequest:")
        sent, _, redirect = sent.partition("RedirectRequest:")
        whole, method = source[start:end], literal(r"^(Echo\w*)Request", sent)
        backend = (
            literal(r"Backend:\s+(\S+),", whole)
            .strip('"')
            .replace("confsuite.InfraBackendServiceNameV", "infra-backend-v")
        )
        yield Case(
            gateway=([None, *re.findall(r'gwNN\s*:?= types.NamespacedName\{[^}]*Name: "(.*?)"', source[:start])])[-1],
            host=literal(r'(?:Host|Authority):\s+"(.*?)"', sent),
            path=GRPC_SERVICE + method if method else literal(r'Path:\s+"([^"]+)"', sent, "/"),
            headers=pairs(sent),
            status=404 if "codes.Unimplemented" in whole else int(literal(r"StatusCode:\s+(\d+)", whole, "200")),
            backend=backend,
            seen=pairs(seen),
            absent=re.findall(r'"(.*?)"', literal(r"AbsentHeaders: \[\]string\{(.*?)\}", seen)),
            location=literal(r'Host:\s+"(.*?)"', redirect),
        )


def summary(one):
    """Returns an object's status as one line, or an empty string if the status is from an earlier generation."""
    status = one.get("status", {})
    holders = [status, *status.get("listeners", []), *status.get("parents", [])]
    if any(
        condition.get("observedGeneration") != one["metadata"]["generation"]
        for holder in holders
        for condition in holder.get("conditions", [])
    ):
        return ""
    reasons = [" ".join(condition["reason"] for condition in holder["conditions"]) for holder in holders[1:]]
    if "listeners" in status:
        reasons = [
            f"{own['name']} {own['attachedRoutes']} {text}{'' if own.get('supportedKinds') else ' no kinds'}"
            for own, text in zip(status["listeners"], reasons)
        ]
    return ", ".join(
        [f"{condition['status']} {condition['reason']}" for condition in status.get("conditions", [])[:1]] + reasons
    )


class Replay:
    def __init__(self, cluster, report, checkout):
        self.cluster, self.report, self.checkout = cluster, report, checkout
        self.certificate = cluster.folder / "example.crt"

    def read(self, path):
        text = (
            (self.checkout / "conformance" / path)
            .read_text()
            .replace("{GATEWAY_CLASS_NAME}", "weft")
            .replace("{GATEWAY_CONTROLLER_NAME}", "mesh.weft/gateway-controller")
        )
        printed = self.cluster.on(
            "control",
            "kubectl",
            "create",
            "--dry-run=client",
            "-f",
            "-",
            "-o",
            r"jsonpath={@}{'\n'}",
            text=text,
            check=True,
        )
        return [json.loads(line) for line in printed.splitlines()]

    def send(self, verb, objects, *flags):
        return self.cluster.on(
            "control",
            "kubectl",
            verb,
            "-f",
            "-",
            *flags,
            text=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}),
            check=True,
        )

    def prepare(self):
        cluster = self.cluster
        cluster.on(
            "control", "kubectl", "apply", "--server-side", "-f", self.checkout / "config/crd/standard", check=True
        )
        cluster.application_image("replay:local", "/usr/sbin/nginx", "/usr/bin/curl", "/bin/sh")
        cluster.weft("intention", "create", "-allow", "*", "*")
        objects = [one for path in ("base/manifests.yaml", "mesh/manifests.yaml") for one in self.read(path)]
        objects = [
            one
            for one in objects
            if not re.search(r"tls-backend|tcp-backend|coredns|mesh-consumer", json.dumps(one["metadata"]))
        ]
        for one in objects:
            if one["kind"] == "Namespace":
                one["metadata"]["labels"]["weft/mesh"] = "enabled"
            if one["kind"] == "Deployment":
                one["spec"]["replicas"], one["spec"]["template"]["spec"] = (
                    1,
                    {"containers": self.containers(one["metadata"]["name"]), "terminationGracePeriodSeconds": 1},
                )
        self.send("apply", objects)
        key = cluster.folder / "example.key"
        names = ",".join(f"DNS:{name}example.org" for name in ("", "second-", "unknown-"))
        subprocess.run(
            [
                "openssl",
                "req",
                "-x509",
                "-newkey",
                "rsa:2048",
                "-nodes",
                "-subj",
                "/CN=example.org",
                "-addext",
                f"subjectAltName={names}",
                "-keyout",
                key,
                "-out",
                self.certificate,
            ],
            check=True,
            capture_output=True,
        )
        for namespace, name in ((INFRA, "tls-validity-checks-certificate"), (WEB, "certificate")):
            cluster.apply(
                namespace,
                manifest(
                    "Secret",
                    name,
                    type="kubernetes.io/tls",
                    stringData={"tls.crt": self.certificate.read_text(), "tls.key": key.read_text()},
                ),
            )
        cluster.kubectl(INFRA, "wait", "--for=condition=Programmed", "gateways", "--all", PATIENCE)
        cluster.on(
            "control",
            "kubectl",
            "wait",
            "--for=condition=Available",
            "deployments",
            "--all",
            "-A",
            PATIENCE,
            check=True,
        )

    @staticmethod
    def containers(name):
        def grpc(port):
            start = f"import os; os.makedirs('/etc', exist_ok=True); open('/etc/passwd', 'w').write('root:x:0:0::/:'); open('/etc/group', 'w').write('root:x:0:'); open('/tmp/conf', 'w').write({NGINX % (TEMPORARY, port)!r})"
            return {
                "name": "grpc",
                "image": "replay:local",
                "command": [
                    "/usr/bin/python3",
                    "-c",
                    f"{start}; os.execv('/usr/sbin/nginx', 'nginx -e stderr -c /tmp/conf'.split())".replace("$", "$$"),
                ],
            }

        http = {"name": "http", "image": "replay:local", "args": ["serve", "", "3000", "8080"]}
        return [grpc(3000)] if name.startswith("grpc") else [http, grpc(7070)] if name.startswith("echo") else [http]

    def request(self, test, case, count=1):
        """Sends the request `count` times, and returns the status and headers of each response."""
        curl = [
            "curl",
            "-sm10",
            "-o",
            "/dev/null",
            "-D",
            "-",
            *(part for name, value in case.headers.items() for part in ("-H", f"{name}: {value}")),
        ]
        if "grpc" in test:
            curl += ["--http2-prior-knowledge", "-H", "content-type: application/grpc", "-H", "te: trailers", "-d", ""]
        if test.startswith("mesh/"):
            place, curl = (
                ["control", "kubectl", "-n", MESH, "exec", "deployment/echo-v1", "-c", "http", "--"],
                [*curl, f"http://{case.host or 'echo'}{case.path}"],
            )
        else:
            address = self.cluster.kubectl(
                INFRA, "get", "gateway", case.gateway, "-o", "jsonpath={.status.addresses[0].value}"
            )
            secure = [
                "--cacert",
                str(self.certificate),
                "--resolve",
                f"{case.host}:443:{address}",
                f"https://{case.host}/",
            ]
            place, curl = (
                ["node1"],
                curl
                + (
                    secure
                    if "https" in test
                    else ["-H", f"Host: {case.host or address}", f"http://{address}{case.path}"]
                ),
            )
        printed = self.cluster.on(*place, "/bin/sh", "-c", f"for _ in {'x ' * count}; do {shlex.join(curl)}; done")
        heads = [head.splitlines() for head in re.split("(?m)^HTTP/", printed)[1:]]
        return [
            (
                int(head[0].split()[1]),
                {name.lower(): value.strip() for name, _, value in (line.partition(":") for line in head[1:])},
            )
            for head in heads
        ]

    def differences(self, test, case):
        status, headers = (self.request(test, case) or [(0, {})])[0]
        # gRPC clients treat HTTP 404 as gRPC status 12 (Unimplemented), so the two are equivalent.
        status = 404 if headers.get("grpc-status") == "12" else status
        is_right = [
            status == case.status,
            status != 200 or headers.get("x-pod", "").startswith(case.backend),
            not case.location or headers.get("location", "").startswith(f"http://{case.location}"),
            *(
                headers.get(f"x-seen-{name.lower()}", "").replace(", ", ",") == value
                for name, value in case.seen.items()
            ),
            *(f"x-seen-{name.lower()}" not in headers for name in case.absent),
        ]
        return [] if all(is_right) else [(case, status, headers)]

    def expect(self, test, *expected):
        return next(
            filter(None, (last_result(lambda case=case: self.differences(test, case), []) for case in expected)), []
        )

    def shares(self, test, case):
        def found():
            pods = collections.Counter(
                literal(r"-(v\d)-", headers.get("x-pod", "")) for _, headers in self.request(test, case, 300)
            )
            return [] if set(pods) == {"v1", "v2"} and abs(pods["v1"] / 300 - 0.7) <= 0.05 else [pods]

        return last_result(found, [])

    def statuses(self, objects, expected):
        def wrong():
            for one in json.loads(self.send("get", [*objects, objects[0]], "-o", "json"))["items"]:
                usual = {"Gateway": expected.get("*", f"{GOOD} Programmed"), "GatewayClass": "True Accepted"}.get(
                    one["kind"], GOOD
                )
                if expected.get(one["metadata"]["name"], usual) not in summary(one):
                    yield one["metadata"]["name"], summary(one)

        objects = [one for one in objects if one["kind"] in ("Gateway", "GatewayClass", "HTTPRoute", "GRPCRoute")]
        return last_result(lambda: list(wrong()), []) if objects else []

    def changes(self, test, objects):
        """Makes the changes that the upstream test makes after applying its manifest. Returns any mismatches."""
        named = {one["metadata"]["name"]: one for one in objects}
        added = {"name": "added", "port": 80, "protocol": "HTTP", "hostname": "data.example"}
        if test == "gateway-modify-listeners":
            named["gateway-add-listener"]["spec"]["listeners"].append(added)
            del named["gateway-remove-listener"]["spec"]["listeners"][0]
            expected = {
                "gateway-add-listener": f"https 1 {GOOD} Programmed, added 1 {GOOD}",
                "gateway-remove-listener": f"True Accepted, http 1 {GOOD}",
            }
        elif test.endswith("generation-bump"):
            spec, expected = objects[0]["spec"], {}
            spec |= {
                "Gateway": {"listeners": [*spec.get("listeners", []), added]},
                "GatewayClass": {"description": "new"},
                "HTTPRoute": {"hostnames": ["new.example"]},
            }[objects[0]["kind"]]
        elif test == "httproute-reference-grant":
            self.send("delete", [one for one in objects if one["kind"] == "ReferenceGrant"])
            return self.expect(test, Case("same-namespace", status=500))
        else:
            return []
        self.send("apply", objects)
        return self.statuses(objects, expected)

    def replay(self, test):
        objects = [] if test == "mesh/mesh-basic" else self.read(f"tests/{test}.yaml")
        expected = list(cases((self.checkout / f"conformance/tests/{test}.go").read_text()))
        if test == "httproute-https-listener":
            expected = [
                Case(expected[0].gateway, f"{name}example.org", status=status, backend=f"infra-backend-{version}")
                for name, status, version in (("", 200, "v1"), ("unknown-", 404, ""), ("second-", 200, "v2"))
            ]
        if test == "httproute-service-types":
            expected = [
                Case("same-namespace", path=f"/{one['metadata']['name']}", backend="infra-backend-v1")
                for one in objects
                if one["kind"] == "Service"
            ]
            for one in (one for one in objects if one["kind"] == "EndpointSlice"):
                one["endpoints"] = (
                    [{"addresses": [self.cluster.address("infra-backend-v1", INFRA)]}]
                    if one["addressType"] == "IPv4"
                    else []
                )
        if objects:
            self.send("apply", objects)
        wrong = self.statuses(objects, STATUSES.get(test, {}))
        wrong = wrong or (
            self.shares(test, expected[0])
            if test.endswith("weight")
            else self.expect(test, *expected[: 1 if test == "httproute-reference-grant" else None])
        )
        self.report.check(f"{test}, with {len(expected)} requests", wrong or self.changes(test, objects), [])
        if objects:
            self.send("delete", objects, "--ignore-not-found")

    def run(self):
        self.prepare()
        for test in TESTS:
            self.replay(test)
