"""Defines applications modelled on common charts, and their intentions. The servers run the Compose test's stub."""

from ..cluster import manifest

NAMESPACE, IMAGE = "apps", "stub:local"
MESH_LABEL = "weft/mesh"
EXCLUDED_PORTS = "consul.hashicorp.com/transparent-proxy-exclude-inbound-ports"
# Annotation for a simulated NetworkPolicy that opens only this port of the pod, and only to the account `client`.
POLICY_PORT = "test/policy-port"
CLOSED_PORT = 7999
VM_ADDRESS, VM_LISTENER = "192.168.77.100", "greet:3306"
EXTERNAL_IPS = ["198.51.100.1", "2001:db8::1"]
LOAD_BALANCERS = {"front": ["198.51.100.2", "2001:db8::2"], "ingress": ["198.51.100.3", "2001:db8::3"]}
CALLERS = ["client-1", "client-2", "scraper", "operator", "stranger", "outsider", "store-0", "vm"]
# The services that each account may call. In addition, `client` may call every service; `stranger` may call none.
INTENTIONS = {
    "scraper": {"web-metrics", "worker-metrics"},
    "operator": {"web-account", "worker-account", "peers", "front", "store"},
    "store": {"store-headless", "store-all"},
    "redis": {"redis"},
}
NEVER_READY = {"tcpSocket": {"port": CLOSED_PORT}, "periodSeconds": 5}
WEEK_SECONDS = 7 * 86400


def pod(name, node, listeners, *, declared=None, account=None, mesh=None, annotations=None, spec=None, **container):
    """Returns a Pod manifest whose `app` label is the part of `name` before the first hyphen."""
    app = name.split("-")[0]
    defaults = {
        "name": "app",
        "image": IMAGE,
        "command": ["python3", "-S", "/tests/python/compose/stub.py", "serve"],
        "args": listeners.split(),
        "env": [{"name": "STUB_NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}],
        "ports": [{"name": title, "containerPort": number} for title, number in (declared or {}).items()],
    }
    metadata = {
        "labels": {"app": app, "pod": name} | ({MESH_LABEL: mesh} if mesh else {}),
        "annotations": annotations or {},
    }
    fields = {
        "serviceAccountName": account or f"{app}-account",
        "nodeName": f"node{node}",
        "containers": [defaults | container],
    }
    return manifest("Pod", name, metadata=metadata, spec=fields | (spec or {}))


def port(name, number, target=None, **fields):
    return {"name": name, "port": number, "targetPort": target or number, **fields}


def service(name, app, *ports, **spec):
    selection = {"selector": {"app": app}, "ipFamilyPolicy": "RequireDualStack"} if app else {}
    return manifest("Service", name, spec=selection | {"ports": ports} | spec)


def callers():
    for name, node in {"client-1": 1, "client-2": 2, "scraper": 1, "operator": 2, "stranger": 2}.items():
        yield pod(name, node, "tcp:7000", account=name.split("-")[0])
    yield pod("outsider", 1, "http:8080", mesh="disabled")
    yield service("outside", "outsider", port("http", 80, 8080))


def web():
    """Yields two pods whose named port has different numbers, and Services of every kind in front of them."""
    for node, number in ((1, 8080), (2, 8081)):
        listeners = f"http:{number} tcp:7000 greet:3306 http:9090 tcp:6060 tcp:127.0.0.1:6061 udp:8125"
        probe = {"httpGet": {"port": "http"}, "periodSeconds": 5, "timeoutSeconds": 20}
        yield pod(
            f"web-{node}",
            node,
            listeners,
            declared={"http": number, "rpc": 7000, "metrics": 9090},
            readinessProbe=probe,
        )
    http, rpc, udp = (
        port("http", 80, "http", appProtocol="http"),
        port("rpc", 7000, "rpc"),
        port("statsd", 8125, protocol="UDP"),
    )
    yield service(
        "web",
        "web",
        http,
        rpc,
        port("sql", 3306, appProtocol="mysql"),
        udp,
        port("closed", 81, 7998),
        port("loopback", 6061),
    )
    yield service("web-metrics", "web", port("metrics", 9090, "metrics", appProtocol="http"))
    yield service("front", "web", http, rpc, udp, type="LoadBalancer", externalIPs=EXTERNAL_IPS)
    yield service("six", "web", rpc, ipFamilyPolicy="SingleStack", ipFamilies=["IPv6"])
    yield service("sticky", "web", http, rpc, sessionAffinity="ClientIP")
    yield service("local", "web", http, rpc, internalTrafficPolicy="Local")
    yield service("same-zone", "web", rpc, trafficDistribution="PreferClose")
    yield service("same-node", "web", rpc, trafficDistribution="PreferSameNode")
    yield service("local-single", "web", rpc, selector={"pod": "web-1"}, internalTrafficPolicy="Local")
    yield service("same-zone-single", "web", rpc, selector={"pod": "web-1"}, trafficDistribution="PreferClose")
    yield service("alias", None, type="ExternalName", externalName=f"web.{NAMESPACE}.svc.cluster.local")
    yield service("absent", "absent", http, rpc)


def workers():
    ports = [
        {"containerPort": 9090, "hostPort": 19090},
        {"containerPort": 4317, "hostPort": 14317},
        {"containerPort": 9797},
    ]
    yield pod("worker", 2, "http:9090 tcp:4317 greet:2222 http:9797", ports=ports, annotations={EXCLUDED_PORTS: "9797"})
    yield service("worker-metrics", "worker", port("metrics", 9090, appProtocol="http"))
    yield service("excluded", "worker", port("status", 80, 9797))
    yield pod("peer", 1, "tcp:7946 greet:4369 tcp:7000", declared={"gossip": 7946})
    yield service("peers", "peer", clusterIP="None")
    yield service("peer-api", "peer", port("rpc", 7000))
    yield pod("exporter", 2, "http:9100", spec={"hostNetwork": True})
    yield service("exporter", "exporter", port("metrics", 9100))


def store():
    """Yields a StatefulSet and its Services. The test sets the readiness gate only for the first pod."""
    template = pod(
        "store",
        2,
        "greet:5432 tcp:2380 tcp:8008",
        account="store",
        spec={"readinessGates": [{"conditionType": "test/ready"}]},
    )
    labels = {"app": "store"}
    spec = {
        "serviceName": "store-headless",
        "replicas": 2,
        "podManagementPolicy": "Parallel",
        "selector": {"matchLabels": labels},
    }
    yield manifest(
        "StatefulSet",
        "store",
        "apps/v1",
        spec=spec | {"template": {"metadata": {"labels": labels}, "spec": template["spec"]}},
    )
    yield service("store", "store", port("sql", 5432))
    yield service("store-all", "store", port("sql", 5432), publishNotReadyAddresses=True)
    yield service(
        "store-headless",
        "store",
        port("sql", 5432),
        port("peers", 2380),
        clusterIP="None",
        publishNotReadyAddresses=True,
    )


def rollout():
    """Yields pods in each rollout state. The test deletes `api-terminating`, which keeps serving."""
    ports = port("http", 80, 8080, appProtocol="http"), port("rpc", 7000)
    lifecycle = {"preStop": {"sleep": {"seconds": WEEK_SECONDS}}}
    yield pod("api-ready", 1, "http:8080 tcp:7000")
    yield pod("api-unready", 1, "http:8080 tcp:7000", readinessProbe=NEVER_READY)
    yield pod(
        "api-terminating",
        2,
        "http:8080 tcp:7000",
        lifecycle=lifecycle,
        spec={"terminationGracePeriodSeconds": WEEK_SECONDS},
    )
    yield service("api", "api", *ports)
    for state in ("unready", "terminating"):
        yield service(state, "api", *ports, selector={"pod": f"api-{state}"})


def adoption():
    ports = port("http", 80, 8080, appProtocol="http"), port("sql", 3306)
    yield pod("half-inside", 1, "http:8080 greet:3306")
    yield pod("half-outside", 2, "http:8080 greet:3306", mesh="disabled")
    yield service("half", "half", *ports)
    yield pod("ingress", 1, "http:8080 greet:3306 tcp:6060", mesh="permissive")
    yield service("ingress", "ingress", *ports, type="LoadBalancer", externalTrafficPolicy="Local")


def network_policies():
    for number in (7001, 7002):
        name = f"policy{number}"
        yield pod(name, 2, "tcp:7001 tcp:7002", annotations={POLICY_PORT: str(number)})
        yield service(name, name, port("first", 7001), port("second", 7002))


def redis():
    command = [
        "redis-server",
        "--protected-mode",
        "no",
        "--dir",
        "/tmp",
        "--repl-diskless-sync-delay",
        "0",
        "--hz",
        "2",
    ]
    yield pod("redis", 1, "", account="redis", command=command)
    yield service("redis", "redis", port("redis", 6379), ipFamilyPolicy="SingleStack")
    for node in (1, 2):
        yield pod(f"replica-{node}", node, "", account="redis", command=[*command, "--replicaof", "redis", "6379"])


def without_selector(name, endpoint, number):
    yield service(name, None, port("sql", 5432))
    metadata = {"labels": {"kubernetes.io/service-name": name}}
    yield manifest(
        "EndpointSlice",
        name,
        "discovery.k8s.io/v1",
        metadata,
        addressType="IPv4",
        endpoints=[endpoint],
        ports=[{"name": "sql", "port": number}],
    )


def primary_service(primary):
    """Returns a Service and an EndpointSlice for the primary pod, as a database operator would write them."""
    reference = {"kind": "Pod"} | {key: primary["metadata"][key] for key in ("name", "namespace", "uid")}
    return without_selector(
        "primary",
        {"addresses": [primary["status"]["podIP"]], "nodeName": primary["spec"]["nodeName"], "targetRef": reference},
        5432,
    )


def applications():
    objects = [
        one for part in (callers, web, workers, store, rollout, adoption, network_policies, redis) for one in part()
    ]
    accounts = {
        one["spec"].get("template", one)["spec"]["serviceAccountName"] for one in objects if one["kind"] != "Service"
    }
    return [
        *(manifest("ServiceAccount", name) for name in sorted(accounts)),
        *objects,
        *without_selector("legacy", {"addresses": [VM_ADDRESS]}, 3306),
    ]
