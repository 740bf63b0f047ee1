# shellcheck shell=bash
# Sets up a Kubernetes cluster with kubectl and helm. Its nodes have the weft image $IMAGE and a substitute for
# busybox:1.37.
# pages.py sources this file in the namespaces in which it tests a page, with the repository root as $1.

CLUSTER_SCRIPT=$1/tools/kube-cluster.sh
test_cluster() { "$CLUSTER_SCRIPT" "$1" "$HOME/cluster" "${@:2}"; }
kubectl() { test_cluster exec control kubectl "$@"; }
helm() { test_cluster exec control helm "$@"; }

trap 'test_cluster down' EXIT
test_cluster up
test_cluster weft "$(dirname "$(realpath "$(type -P weft)")")"
for node in node1 node2; do
  test_cluster exec "$node" ctr images tag docker.io/library/busybox:{local,1.37}
done
export IMAGE=weft:local
