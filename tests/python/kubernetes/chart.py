"""Checks the rendered Helm chart, without a cluster.

    python3 -B -m tests.python.kubernetes.chart

Needs the helm that `tools/kube-cluster.sh install` installs. Prints one line per check, and exits with 1 if any
check fails.
"""

import json
import os
import pathlib
import shutil
import subprocess
import sys
import tempfile

from ..harness import Report

CHART = pathlib.Path(__file__).resolve().parents[3] / "deploy/helm/weft"
HELM = pathlib.Path(os.environ.get("PEERS") or pathlib.Path.home() / ".cache/weft-peers") / "kube/conda/bin/helm"
USUAL = ['"/opt/cni/bin"', '"/etc/cni/net.d"']
K3S = ['"/var/lib/rancher/k3s/data/cni"', '"/var/lib/rancher/k3s/agent/etc/cni/net.d"']
GATEWAYS = "meshGateway.enabled=true,terminatingGateways.enabled=true"
ALL_PODS = f"uninstallHook=true,snapshots.schedule=@daily,snapshots.claimName=backups,{GATEWAYS}"
BUCKET = "snapshots.schedule=@daily,snapshots.s3.url=s3://backups/weft"
# Each case has the chart values, the strings that the output must contain, and the strings that it must not.
CASES = [
    (
        "platform=",
        [*USUAL, "ValidatingAdmissionPolicy"],
        ["ResourceQuota", "weft-uninstall", "metrics", "CronJob", "privileged", "weft/gateway-kind"],
    ),
    ("platform=k3s", K3S, USUAL),
    ("platform=k3d,cni.binDir=/bin", ['"/bin"', K3S[1]], [K3S[0]]),
    ("platform=gke", ['"/home/kubernetes/bin"', USUAL[1], "ResourceQuota"], [USUAL[0]]),
    (
        "platform=microk8s,cleanNodes=true",
        ["microk8s/current/opt/cni/bin", "microk8s/current/args/cni-network", "remove-cni"],
        [*USUAL, "post-delete"],
    ),
    ("platform=talos", USUAL, []),
    ("cni.netnsDir=/var/run/pods,uninstallHook=true", ["-namespaces=/run/pods", "post-delete"], ["/run/netns"]),
    ("nodes.holdPods=false", ["[nodes], verbs: [patch]"], ["ValidatingAdmissionPolicy"]),
    ("nodes.privileged=true,nodes.seLinuxOptions.type=spc_t", ["privileged: true", "spc_t"], []),
    ("nodes.priorityClassName=,controller.priorityClassName=high", ['"high"'], ["-critical"]),
    ("metrics.enabled=true", ['"prometheus.io/port":"20200"'], ["PodMonitor"]),
    ("metrics.enabled=true,metrics.podMonitor.enabled=true", ["PodMonitor"], ["prometheus.io"]),
    (
        "controller.replicas=4,imagePullSecrets[0].name=a,imagePullSecrets[1].name=b",
        ["replicas: 4", 'WEFT_GATEWAY_PULL_SECRETS, value: "a,b"', 'WEFT_PORT_PROTOCOLS, value: ""'],
        ["weft-update-crds"],
    ),
    ("protocolsFromPortNames=true", ['WEFT_PORT_PROTOCOLS, value: "true"', 'PULL_SECRETS, value: ""'], []),
    ("protocolsFromPortNames=false", ['WEFT_PORT_PROTOCOLS, value: "false"'], []),
    (GATEWAYS, ["type: LoadBalancer", "name: weft-mesh-gateway", "name: weft-terminating-gateway"], ["nodePort"]),
    (
        "meshGateway.enabled=true,meshGateway.service.type=NodePort,meshGateway.service.nodePort=30443,meshGateway.wanAddress.host=east.example",
        ["nodePort: 30443", '"weft/wan-host":"east.example"'],
        ["weft-terminating-gateway"],
    ),
    (
        "terminatingGateways.enabled=true,terminatingGateways.gateways[0].name=out,terminatingGateways.gateways[0].replicas=7,terminatingGateways.secrets={ca}",
        ["name: weft-out", "replicas: 7", "/etc/weft/egress/ca"],
        ["weft-mesh-gateway", "weft-terminating-gateway"],
    ),
    (
        "snapshots.schedule=@daily,snapshots.claimName=backups",
        ["-keep=14, /snapshots]", 'claimName: "backups"'],
        ["AWS_", "serviceAccountName: weft-snapshots"],
    ),
    (
        f"{BUCKET},snapshots.keep=3,snapshots.s3.endpoint=https://storage.example,snapshots.s3.secretName=keys,snapshots.s3.caConfigMapName=ca,snapshots.s3.addressing=virtual",
        [
            '-verify, -keep=3, "s3://backups/weft/"]',
            'AWS_ENDPOINT_URL_S3, value: "https://storage.example"',
            'WEFT_S3_ADDRESSING, value: "virtual"',
            'secretRef: {name: "keys"}',
            "AWS_CA_BUNDLE, value: /etc/weft/s3-ca/ca.crt",
            "mountPath: /etc/weft/s3-ca}",
            'configMap: {name: "ca"',
        ],
        ["mountPath: /snapshots", "AWS_REGION", "AWS_ROLE_ARN", "s3-identity"],
    ),
    (
        f"{BUCKET}/,snapshots.s3.region=eu-west-1,snapshots.s3.roleArn=arn:role,snapshots.s3.kmsKey=alias/weft",
        [
            '"s3://backups/weft/"]',
            'AWS_REGION, value: "eu-west-1"',
            'AWS_ROLE_ARN, value: "arn:role"',
            'WEFT_S3_KMS_KEY, value: "alias/weft"',
            "AWS_WEB_IDENTITY_TOKEN_FILE, value: /etc/weft/s3-identity/token",
            "mountPath: /etc/weft/s3-identity}",
            "audience: sts.amazonaws.com",
            "serviceAccountName: weft-snapshots",
        ],
        ["secretRef", "AWS_CA_BUNDLE"],
    ),
]
REFUSED = {
    "platform=k4s": "microk8s",
    "controller.replicas=0": "replicas",
    "meshGateway.service.type=Ingress": "LoadBalancer",
    "terminatingGateways.enabled=true,terminatingGateways.gateways[0].name=server": "the name server is in use",
    "snapshots.schedule=@daily": "needs snapshots.claimName",
    f"{BUCKET},snapshots.claimName=backups": "either snapshots.claimName or snapshots.s3.url",
    "snapshots.schedule=@daily,snapshots.claimName=backups,snapshots.s3.region=a": "need snapshots.s3.url",
    "snapshots.schedule=@daily,snapshots.s3.url=s3://id:secret@backups/": "pattern",
    f"{BUCKET},snapshots.s3.encryption=AES256,snapshots.s3.kmsKey=a": "needs the encryption aws:kms",
    "metrics.podMonitor.enabled=true": "needs metrics.enabled",
}
# The values of the chart of version 0.1. `helm upgrade --reuse-values` uses them instead of the current values.yaml.
VALUES_OF_0_1 = {
    "imagePullSecrets": [],
    "datacenter": "dc1",
    "clusterName": "kubernetes",
    "logLevel": "info",
    "server": {"replicas": 3, "storage": "10Gi", "resources": {}, "nodeSelector": {}, "tolerations": [], "config": {}},
    "externalServers": {"join": []},
    "agent": {"resources": {}, "config": {}},
    "proxy": {"drain": "1h", "resources": {}},
    "controller": {"resources": {}},
    "cni": {"binDir": "/opt/cni/bin", "confDir": "/etc/cni/net.d"},
    "gatewayApi": True,
    "sync": {},
}


def render(values, chart=CHART, check=True):
    done = subprocess.run(
        [HELM, "template", "weft", chart, "-n", "weft", "--set", f"image=weft:local,{values}"],
        text=True,
        capture_output=True,
        check=False,
    )
    if check and done.returncode:
        raise RuntimeError(f"{values}: {done.stderr}")
    return done.stdout if check else done.stderr


def main():
    report = Report("chart")
    for values, wanted, unwanted in CASES:
        text = render(values)
        report.check(values, [part for part in wanted + unwanted if part in text], wanted)
    for values, reason in REFUSED.items():
        report.check(f"{values} is refused", reason in render(values, check=False), True)
    text = render(f"{ALL_PODS},imagePullPolicy=Never,podLabels.team=a,podAnnotations.note=b,agent.podLabels.team=c")
    containers, pods = text.count(" image: "), text.count(" containers:")
    report.check("all containers have the pull policy", text.count("imagePullPolicy: Never"), containers)
    report.check(
        "all pods have the labels and annotations",
        [text.count(part) for part in ('"note":"b"', '"team":"a"', '"team":"c"')],
        [pods, pods - 1, 1],
    )
    report.check(
        "servers, controllers, agents and proxies have a liveness probe, and servers, controllers and gateways a disruption budget",
        [text.count("livenessProbe:"), text.count("kind: PodDisruptionBudget")],
        [4, 4],
    )
    for values in (
        ALL_PODS,
        "cleanNodes=true,nodes.nodeSelector.pool=a,server.nodeSelector.pool=b,controller.nodeSelector.pool=c",
    ):
        text = render(values)
        selectors = [text.count('"kubernetes.io/os":"linux"'), text.count("kubernetes.io/arch")]
        report.check(
            f"all pods select Linux nodes of any architecture, with {values}",
            selectors,
            [text.count(" containers:"), 0],
        )
    with tempfile.TemporaryDirectory() as folder:
        earlier = shutil.copytree(CHART, pathlib.Path(folder, "weft"))
        (earlier / "values.yaml").write_text(json.dumps(VALUES_OF_0_1))
        for values in ("logLevel=info", BUCKET, f"{ALL_PODS},platform=gke,metrics.enabled=true"):
            differences = set(render(values).splitlines()) ^ set(render(values, earlier).splitlines())
            report.check(
                f"the values of 0.1 get the new defaults, with {values}",
                [line for line in differences if "resources: {" not in line],
                [],
            )
    sys.exit(bool(report.failed))


if __name__ == "__main__":
    main()
