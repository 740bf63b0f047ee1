"""Replays tests of Gateway API 1.6.1 from a checkout: the 49 core tests, and those of weft's other features.

This is not a run of the official conformance suite. The definitions and manifests are applied unchanged, except
that the backends are this test's application, and nginx for gRPC. Requests and expected responses are parsed
from the Go sources, except those in `CONNECTIONS`. All namespaces are in the mesh, and all calls are allowed.
The tests that match `OUTSIDE` then run again, with backends outside the mesh.
"""

import collections
import functools
import json
import re
import shlex

from ..harness import last_result
from .cluster import PATIENCE, manifest, self_signed

INFRA, MESH, WEB = (f"gateway-conformance-{name}" for name in ("infra", "mesh", "web-backend"))
GOOD = "Accepted ResolvedRefs"
INVALID_CA = "NoValidCACertificate InvalidCACertificateRef"
# Expected statuses by test and object, for objects that are not simply accepted, resolved and programmed.
#
# A Gateway's status is the reason of `Accepted`, followed by the route count and the reasons of each listener. A
# route's status is its reasons. `*` matches all other Gateways, and a kind matches all other routes of that kind.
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
    # The remaining tests are not among the core tests.
    "backendtlspolicy-conflict-resolution": {
        "conflicted-with-section-name-2": "Conflicted",
        "conflicted-without-section-name-2": "Conflicted",
    },
    "backendtlspolicy-invalid-ca-certificate-ref": {"BackendTLSPolicy": INVALID_CA},
    "backendtlspolicy-invalid-kind": {"BackendTLSPolicy": "NoValidCACertificate InvalidKind"},
    "gateway-static-addresses": {"*": "False UnsupportedAddress"},
    "httproute-disallowed-kind": {"*": "tls 0 Accepted", "disallowed-kind": "NotAllowedByListeners ResolvedRefs"},
    "httproute-invalid-parentref-not-matching-listener-port": {
        "httproute-listener-not-matching-route-port": "NoMatchingParent"
    },
    "tcproute-invalid-backendref-nonexistent": {"TCPRoute": "Accepted BackendNotFound"},
    "tcproute-invalid-cross-namespace-backend-ref": {"TCPRoute": "Accepted RefNotPermitted"},
    "tcproute-invalid-non-tcp-listener": {"*": f" 0 {GOOD} Programmed", "TCPRoute": "NotAllowedByListeners"},
    "tlsroute-invalid-backendref-nonexistent": {"TLSRoute": "Accepted BackendNotFound"},
    "tlsroute-invalid-backendref-unknown-kind": {"TLSRoute": "Accepted InvalidKind"},
    "tlsroute-invalid-no-matching-listener": {
        "*": f" 0 {GOOD} Programmed",
        "TLSRoute": "NotAllowedByListeners",
        "tlsroute-no-matching-section-name": "NoMatchingParent",
    },
    "tlsroute-invalid-no-matching-listener-hostname": {
        "*": f"tls 0 {GOOD} Programmed",
        "TLSRoute": "NoMatchingListenerHostname",
    },
    "tlsroute-invalid-reference-grant": {"TLSRoute": "Accepted RefNotPermitted"},
    "tlsroute-listener-passthrough-supported-kinds": {"*": "tls-passthrough 0 Accepted InvalidRouteKinds"},
    "tlsroute-listener-terminate-not-supported": {"*": "tls-terminate 0 UnsupportedValue"},
}
OTHERS = """gateway-modify-listeners gateway-observed-generation-bump gateway-secret-reference-grant-all-in-namespace
gateway-secret-reference-grant-specific gatewayclass-observed-generation-bump grpcroute-exact-method-matching grpcroute-header-matching
grpcroute-listener-hostname-matching grpcroute-weight httproute-cross-namespace httproute-exact-path-matching httproute-header-matching
httproute-https-listener httproute-listener-hostname-matching httproute-matching httproute-matching-across-routes httproute-multiple-gateways
httproute-observed-generation-bump httproute-omitted-backendrefs httproute-path-match-order httproute-redirect-host-and-status
httproute-reference-grant httproute-request-header-modifier httproute-service-types httproute-simple-same-namespace httproute-weight
mesh/httproute-matching mesh/httproute-redirect-host-and-status mesh/httproute-request-header-modifier mesh/httproute-simple-same-namespace
mesh/httproute-weight mesh/mesh-basic mesh/mesh-split"""
EXTENDED = """gateway-infrastructure gateway-optional-address-value httproute-named-rule httproute-query-param-matching
httproute-rewrite-host httproute-rewrite-path httproute-backend-protocol-h2c tcproute-weighted-routing
backendtlspolicy-observed-generation-bump"""
# The requests of the tests for BackendTLSPolicy, as the end of the path and the server name that the backend receives.
# A request without a server name must get a server error.
POLICY_REQUESTS = {
    "backendtlspolicy": {"": "abc.example.com", "-host-mismatch": "", "-cert-mismatch": ""},
    "backendtlspolicy-conflict-resolution": {
        "-conflicted-without-section-name": "other.example.com",
        "-conflicted-with-section-name": "other.example.com",
        "-not-conflicted-with-section-name": "other.example.com",
        "-not-conflicted-without-section-name": "abc.example.com",
    },
    "backendtlspolicy-invalid-ca-certificate-ref": {
        "-nonexistent-ca-certificate-ref": "",
        "-malformed-ca-certificate-ref": "",
    },
    "backendtlspolicy-invalid-kind": {"-invalid-kind": ""},
    "backendtlspolicy-san": {
        **dict.fromkeys(("-san-dns", "-san-uri", "-multiple-sans"), "abc.example.com"),
        **dict.fromkeys(("-san-dns-mismatch", "-san-uri-mismatch", "-multiple-mismatch-sans"), ""),
    },
}
OUTSIDE = r"backendtlspolicy|h2c|grpcroute-exact|tcproute-weighted|tlsroute-simple"
# The connections of the tests for TCP and TLS, as the Gateway, the port or the server name, and the backend. A
# connection without a backend must fail.
CONNECTIONS = {
    "tcproute-multiple-routes-attachment": [("tcp-multi-route-attach-gateway", 9310, "tcp-attach-backend-1")],
    "tcproute-parentref-attach-all": [
        ("tcp-attach-all-gateway", port, "tcp-echo-attach-all") for port in range(9310, 9314)
    ],
    "tcproute-parentref-port-and-section-name": [
        ("tcp-multi-listener-gateway", port, f"tcp-echo-{name}")
        for port, name in enumerate(("one", "two", "three"), 9300)
    ],
    "tcproute-reference-grant": [("tcp-reference-grant-gateway", 9320, "tcp-reference-grant-backend")],
    "tlsroute-hostname-intersection": [
        ("gw-tlsroute-exact-hostname-x-1", "abc.example.com", "tls-backend"),
        ("gw-tlsroute-exact-hostname-x-1", "non.matching.com", ""),
        *(
            (f"gw-tlsroute-{gateway}", name, backend)
            for gateway, other in (
                ("more-specific-wc-hostname-x-2", "non.matching.com"),
                ("less-specific-wc-hostname-x-3", "non.matching.com"),
                ("empty-hostname-x-4", "non.matching.org"),
            )
            for name, backend in (
                ("abc.example.com", "tls-backend"),
                ("other.example.com", "tls-backend-2"),
                (other, ""),
            )
        ),
    ],
    "tlsroute-invalid-backendref-nonexistent": [
        ("gateway-tlsroute-invalid-backend-ref-nonexistent", "example.com", "")
    ],
    "tlsroute-invalid-backendref-unknown-kind": [
        ("gateway-tlsroute-invalid-backend-ref-unknown-kind", "example.com", "")
    ],
    "tlsroute-simple-same-namespace": [("gateway-tlsroute", "abc.example.com", "tcp-backend")],
}
TESTS = sorted({*STATUSES, *OTHERS.split(), *EXTENDED.split(), *CONNECTIONS, *POLICY_REQUESTS})
USABLE_ADDRESS = "192.0.2.1"
GRPC_SERVICE = "/gateway_api_conformance.echo_basic.grpcecho.GrpcEcho/"
NGINX = "daemon off; master_process off; user root; pid /tmp/pid; events {} http { access_log off; %s server { listen %d http2; add_header X-Pod $hostname; default_type application/grpc; return 200; } }"
TEMPORARY = " ".join(f"{kind}_temp_path /tmp;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
Case = collections.namedtuple(
    "Case",
    "gateway host path headers status backend seen absent location new_host new_path server_name",
    defaults=["", "/", {}, 200, "", {}, [], "", "", "", ""],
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
            new_host=literal(r'Host:\s+"(.*?)"', seen),
            new_path=literal(r'Path:\s+"(.*?)"', seen),
        )


def policy_case(suffix, server_name):
    path, status = f"/backendtlspolicy{suffix}", 200 if server_name else 503
    return Case("same-namespace", "abc.example.com", path, status=status, server_name=server_name)


def ca_config_map(name, certificate):
    return manifest("ConfigMap", name, metadata={"namespace": INFRA}, data={"ca.crt": certificate})


def summary(one):
    """Returns an object's status as one line, or an empty string if the status is from an earlier generation."""
    status = one.get("status", {})
    holders = [status, *status.get("listeners", []), *status.get("parents", []), *status.get("ancestors", [])]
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
    def __init__(self, cluster, report, checkout, pattern=""):
        self.cluster, self.report, self.checkout = cluster, report, checkout
        hosts = [f"{name}example.org" for name in ("", "second-", "unknown-")]
        hosts += ["https-listener.org", "abc.example.com", "other.example.com"]
        names = [*(f"DNS:{host}" for host in hosts), "URI:spiffe://abc.example.com/test-identity"]
        self.certificate, self.key = self_signed(cluster.folder, "example.org", *names)
        self.mode = "enabled"
        self.tests = [test for test in TESTS if re.search(pattern, test)]

    def read(self, path):
        text = (
            (self.checkout / "conformance" / path)
            .read_text()
            .replace("{GATEWAY_CLASS_NAME}", "weft")
            .replace("{GATEWAY_CONTROLLER_NAME}", "mesh.weft/gateway-controller")
            .replace("PLACEHOLDER_UNUSABLE_ADDRS", "192.0.2.2")
            .replace("PLACEHOLDER_USABLE_ADDRS", USABLE_ADDRESS)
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
        objects = [json.loads(line) for line in printed.splitlines()]
        for one in objects:
            if one["kind"] == "Namespace":
                one["metadata"]["labels"]["weft/mesh"] = self.mode
            if one["kind"] == "Deployment":
                one["spec"]["replicas"], one["spec"]["template"]["spec"] = (
                    1,
                    {"containers": self.containers(one["metadata"]["name"]), "terminationGracePeriodSeconds": 1},
                )
        return objects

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

    def base_objects(self):
        """Returns the objects that all tests share, without the workloads that no selected test refers to."""
        paths = (self.checkout / f"conformance/tests/{test}.yaml" for test in self.tests if test != "mesh/mesh-basic")
        text = "".join(path.read_text() for path in paths)
        text += "echo-v1 echo-v2" if any(test.startswith("mesh/") for test in self.tests) else ""
        text += "infra-backend-v1 same-namespace"
        return [
            one
            for path in ("base/manifests.yaml", "mesh/manifests.yaml")
            for one in self.read(path)
            if not re.search(r"coredns|mesh-consumer", json.dumps(one["metadata"]))
            and (one["kind"] not in ("Deployment", "Gateway") or one["metadata"]["name"] in text)
        ]

    def prepare(self):
        cluster = self.cluster
        cluster.on(
            "control", "kubectl", "apply", "--server-side", "-f", self.checkout / "config/crd/standard", check=True
        )
        cluster.helm("install", "--create-namespace", "--set", "server.replicas=1")
        cluster.application_image("replay:local", "/usr/sbin/nginx", "/usr/bin/curl", "/bin/sh")
        cluster.weft("intention", "create", "-allow", "*", "*")
        self.send("apply", self.base_objects())
        other, _ = self_signed(cluster.folder, "other", "DNS:abc.example.com")
        authorities = {"tls-checks-ca-certificate": self.certificate, "mismatch-ca-certificate": other}
        self.send("apply", [ca_config_map(name, path.read_text()) for name, path in authorities.items()])
        for namespace, name in ((INFRA, "tls-validity-checks-certificate"), (WEB, "certificate")):
            cluster.apply(
                namespace,
                manifest(
                    "Secret",
                    name,
                    type="kubernetes.io/tls",
                    stringData={"tls.crt": self.certificate.read_text(), "tls.key": self.key.read_text()},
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

    def containers(self, name):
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
        if name.startswith("tls-backend") or name == "tcp-backend":
            http["args"] = ["serve_tls", self.certificate.read_text() + self.key.read_text(), "3000"]
        if name == "infra-backend-v1":
            return [http, grpc(3001)]
        return [grpc(3000)] if name.startswith("grpc") else [http, grpc(7070)] if name.startswith("echo") else [http]

    def address(self, gateway):
        return self.cluster.kubectl(INFRA, "get", "gateway", gateway, "-o", "jsonpath={.status.addresses[0].value}")

    def backends(self, gateway, target, count=1):
        """Connects `count` times to a TCP port or a TLS server name. Returns the Deployments that have responded."""
        address = self.address(gateway)
        url = f"http://{address}:{target}/"
        if isinstance(target, str):
            # The certificate is not verified, so that a connection to the wrong backend is noticed.
            url = f"-k --resolve {target}:443:{address} https://{target}/"
        printed = self.cluster.on("node1", "/bin/sh", "-c", f"for _ in {'x ' * count}; do curl -sim10 {url}; done")
        return re.findall(r"X-Pod: (\S+)-\w+-\w+\s", printed)

    def connect(self, test):
        """Makes the test's connections, and returns those that reach the wrong backend."""
        wrong = []
        for gateway, target, backend in CONNECTIONS.get(test, []):
            wanted = [backend] if backend else []
            found = last_result(functools.partial(self.backends, gateway, target), wanted)
            wrong += [] if found == wanted else [(gateway, target, found)]
        return wrong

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
        if test.endswith("h2c"):
            curl += ["--http2-prior-knowledge"]
        if test.startswith("mesh/"):
            place, curl = (
                ["control", "kubectl", "-n", MESH, "exec", "deployment/echo-v1", "-c", "http", "--"],
                [*curl, f"http://{case.host or 'echo'}{case.path}"],
            )
        else:
            address = self.address(case.gateway)
            secure = [
                "--cacert",
                str(self.certificate),
                "--resolve",
                f"{case.host}:443:{address}",
                f"https://{case.host}{case.path}",
            ]
            place, curl = (
                ["node1"],
                curl
                + (
                    secure
                    if "https" in case.gateway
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
            headers.get("x-server-name", "") == case.server_name,
            not case.location or headers.get("location", "").startswith(f"http://{case.location}"),
            *(
                headers.get(f"x-seen-{name.lower()}", "").replace(", ", ",") == value
                for name, value in case.seen.items()
            ),
            *(f"x-seen-{name.lower()}" not in headers for name in case.absent),
            "rewrite" not in test or headers.get("x-path") == case.new_path,
            "rewrite-host" not in test or headers.get("x-seen-host") == case.new_host,
        ]
        return [] if all(is_right) else [(case, status, headers)]

    def expect(self, test, *expected):
        return next(
            filter(None, (last_result(lambda case=case: self.differences(test, case), []) for case in expected)), []
        )

    def shares(self, test, case=None):
        def names():
            if not case:
                return self.backends("tcp-weighted-gateway", 9300, 300)
            return [headers.get("x-pod", "") for _, headers in self.request(test, case, 300)]

        def found():
            pods = collections.Counter(literal(r"-(v\d)\b", name) for name in names())
            return [] if set(pods) == {"v1", "v2"} and abs(pods["v1"] / 300 - 0.7) <= 0.05 else [pods]

        return last_result(found, [])

    def statuses(self, objects, expected):
        def wrong():
            for one in json.loads(self.send("get", [*objects, objects[0]], "-o", "json"))["items"]:
                usual = {"Gateway": expected.get("*", f"{GOOD} Programmed"), "GatewayClass": "True Accepted"}.get(
                    one["kind"], expected.get(one["kind"], GOOD)
                )
                if expected.get(one["metadata"]["name"], usual) not in summary(one):
                    yield one["metadata"]["name"], summary(one)

        objects = [one for one in objects if re.fullmatch(r"Gateway(Class)?|\w+Route|BackendTLSPolicy", one["kind"])]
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
        elif test == "backendtlspolicy":
            return self.changed_authority(named["reconcile-test"])
        elif test == "backendtlspolicy-observed-generation-bump":
            named["observed-generation-bump"]["spec"]["validation"]["hostname"], expected = "foo.example.com", {}
        elif test == "tcproute-weighted-routing":
            return self.shares(test)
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
        elif test == "tcproute-reference-grant":
            self.send("delete", [one for one in objects if one["kind"] == "ReferenceGrant"])
            return self.statuses(objects, {"TCPRoute": "Accepted RefNotPermitted"})
        elif test == "tcproute-multiple-routes-attachment":
            return self.newer_route(objects, named["tcproute-attach-older"])
        elif test == "gateway-static-addresses":
            return self.static_addresses(objects[0])
        elif test == "gateway-infrastructure":
            return self.missing_metadata(objects[0])
        else:
            return []
        self.send("apply", objects)
        return self.statuses(objects, expected)

    def changed_authority(self, policy):
        """Changes only the ConfigMap of a policy. The status and the requests must follow."""
        policy["spec"]["validation"]["caCertificateRefs"][0]["name"] = "changing"
        self.send("apply", [policy])
        for certificate in (self.certificate.read_text(), "", self.certificate.read_text()):
            self.send("apply", [ca_config_map("changing", certificate)])
            wrong = self.statuses([policy], {} if certificate else {"BackendTLSPolicy": INVALID_CA})
            case = policy_case("-reconcile-test", certificate and "abc.example.com")
            if wrong := wrong or self.expect("backendtlspolicy", case):
                return wrong
        return []

    def newer_route(self, objects, older):
        newer = json.loads(json.dumps(older).replace("older", "newer").replace("backend-1", "backend-2"))
        objects.append(newer)
        self.send("apply", [newer])
        wrong = self.statuses(objects, {"*": f"tcp 2 {GOOD}"})
        found = self.backends("tcp-multi-route-attach-gateway", 9310, 100)
        return wrong or ([] if found == ["tcp-attach-backend-1"] * 100 else [collections.Counter(found)])

    def static_addresses(self, gateway):
        """Removes the invalid and then the unusable address. The test takes the role of the load balancer."""
        name = gateway["metadata"]["name"]
        for reason in ("AddressNotUsable", "AddressNotAssigned"):
            del gateway["spec"]["addresses"][0]
            self.send("apply", [gateway])
            if wrong := self.statuses([gateway], {"*": f"True Accepted, http 0 {GOOD} {reason}"}):
                return wrong
        service = ["service", f"weft-{name}"]
        requested = self.cluster.kubectl(INFRA, "get", *service, "-o", "jsonpath={.spec.loadBalancerIP}")
        status = json.dumps({"status": {"loadBalancer": {"ingress": [{"ip": requested}]}}})
        self.cluster.kubectl(INFRA, "patch", *service, "--subresource=status", "-p", status)
        return self.statuses([gateway], {}) or list({self.address(name)} - {USABLE_ADDRESS})

    def missing_metadata(self, gateway):
        selector = f"gateway.networking.k8s.io/gateway-name={gateway['metadata']['name']}"
        found = json.loads(self.cluster.kubectl(INFRA, "get", "pods,services", "-l", selector, "-o", "json"))["items"]
        complete = {
            one["kind"]
            for one in found
            if all(
                wanted.items() <= one["metadata"].get(field, {}).items()
                for field, wanted in gateway["spec"]["infrastructure"].items()
            )
        }
        return list({"Pod", "Service"} - complete)

    def replay(self, test):
        objects = [] if test == "mesh/mesh-basic" else self.read(f"tests/{test}.yaml")
        expected = list(cases((self.checkout / f"conformance/tests/{test}.go").read_text()))
        if test.startswith(("tcproute", "tlsroute")):
            expected = []
        if test == "httproute-https-listener":
            expected = [
                Case(expected[0].gateway, f"{name}example.org", status=status, backend=f"infra-backend-{version}")
                for name, status, version in (("", 200, "v1"), ("unknown-", 404, ""), ("second-", 200, "v2"))
            ]
        if test in POLICY_REQUESTS:
            expected = [policy_case(*request) for request in POLICY_REQUESTS[test].items()]
        if test == "backendtlspolicy":
            expected.append(
                expected[0]._replace(gateway="same-namespace-with-https-listener", host="https-listener.org")
            )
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
        wrong = wrong or self.connect(test) or self.changes(test, objects)
        place = "" if self.mode == "enabled" else " to backends outside the mesh"
        self.report.check(f"{test}, with {len(expected) + len(CONNECTIONS.get(test, []))} requests{place}", wrong, [])
        if objects:
            self.send("delete", objects, "--ignore-not-found")

    def run(self):
        self.prepare()
        for test in self.tests:
            self.replay(test)
        # Without the intention, a request can succeed only if its backend has left the mesh.
        self.cluster.weft("intention", "delete", "*", "*")
        self.mode = "disabled"
        self.send("apply", self.base_objects())
        for test in self.tests:
            if re.search(OUTSIDE, test):
                self.replay(test)
