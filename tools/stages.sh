# shellcheck shell=bash disable=SC2034  # tools/test.sh uses the lists
# Defines the order, prerequisites and commands of the stages of tools/test.sh. Sourced after lib.sh.

DEFAULT=(unit try)
LINT=(format scripts deny lints macos windows_types)

# The tier `system` runs journey_STAGE if it exists, and otherwise stage_STAGE. The tier `long` runs stage_STAGE.
# These stages run in the background at idle priority.
IDLE=(rustdoc)
# These stages run one at a time, before OTHERS. `privileged` checks time limits. The others run pods or
# containers, which together get only the CPU share of a single competing process.
ALONE=(privileged try_busybox kubernetes demo containers compose)
# These stages run in parallel, the longest first.
OTHERS=(packages ui migrate credentials handover differential hashicorp observability clients diagnosis traffic conversations docs explain mesh application aws s3 installer runner powercut)
SYSTEM=("${ALONE[@]}" "${OTHERS[@]}" "${IDLE[@]}")

# The stages in LONG_ALONE run one at a time, because they saturate the CPU or check time limits.
LONG_ALONE=(install sidecars release older_systems architectures arm64_unit portable windows windows_unit dockerfile fuzz_targets simulation properties soak disks long_unit demo containers compose manifests)
LONG_OTHERS=(years pods revocations findings diagnoses jobs vault chaos clusters away gateways streams upgrade oldest
  traffic docs ui packages differential handover hashicorp clients mesh ${WEFT_GATEWAY_API:+gateway_api}
  ${WEFT_INGRESS_CONFORMANCE:+ingress_conformance})
LONG=("${LONG_ALONE[@]}" "${LONG_OTHERS[@]}")

# The upgrade tests treat these commits of `main` as releases.
LAST_RELEASE=3c287560
# Version 0.1 is the last version without namespaces. An upgrade migrates its files for Compose and Kubernetes.
RELEASE_0_1=c95b5f21
OLDEST_RELEASE=61eeadb
# Multiplier for the number of faults, the number of seeds and the duration of the long tests.
SCALE=${WEFT_LONG_SCALE:-1}

export CARGO_TERM_COLOR=${CARGO_TERM_COLOR:-never}
export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0}   # 0 speeds up a clean build; 1 shares artifacts with a plain `cargo test`

TARGET=$(realpath -m "${CARGO_TARGET_DIR:-target}")
WEFT=$TARGET/debug/weft
INSTALLED=$TARGET/installed/bin/weft

# PRODUCTS lists the paths under $TARGET that a stage writes for later stages, and CONSUMERS lists the stages that
# use them. A resumed run repeats a producer if a remaining consumer needs its files and they have changed. A
# producer must be in LONG_ALONE, before its consumers.
declare -A PRODUCTS=(
  [install]=installed/bin/weft
  [release]=release-files
)
declare -A CONSUMERS=(
  [install]="sidecars disks years revocations findings diagnoses jobs vault chaos clusters away gateways streams upgrade oldest"
  [release]="older_systems architectures"
)

need_root() { has_root || die "it needs root or sudo"; }

need_namespaces() {
  need_deb ip:iproute2 unshare:util-linux
  unshare --net true 2>/dev/null || unshare --user --map-root-user --net true 2>/dev/null ||
    die "this user cannot make network namespaces here"
}

need_component() {
  cargo "$1" --version >/dev/null 2>&1 || rustup component add "$2"
}

FAKETIME='/usr/lib/*/faketime/libfaketimeMT.so.1:libfaketime'
NETWORK_FAULTS=(nft:nftables vde_switch:vde-switch wirefilter:vde-wirefilter)

need_vault() { need_conda vault 2.0.1 vault; }

# The package's launcher does not work through a symbolic link.
need_powershell() {
  need_conda powershell $POWERSHELL
  printf '#!/bin/sh\nexec "%s" "$@"\n' "$TOOLS_DIR/conda/powershell-$POWERSHELL/bin/pwsh" | install /dev/stdin "$TOOLS_DIR/bin/pwsh"
}

need_ui_packages() {
  need_node
  (cd ui && npm ci --ignore-scripts --silent --no-audit --no-fund)
}

RUFF=ruff==0.17.8
MOTO=moto==5.2.5
POWERSHELL=7.6.6
GRPC=grpcio==1.80.0
WINDOWS=x86_64-pc-windows-gnu
PORTABLE_CRATES=(base proto api catalog gossip cluster identity outbound vault client config dns acl audit local login
  discovery diagnostics explain mesh proxy http cli)
TERRAFORM_PROVIDER=2.23.0

need_nomad() {
  need_root
  need_namespaces
  need_deb python3:python3 curl:curl jq:jq openssl:openssl iptables:iptables /usr/lib/cni/bridge:containernetworking-plugins
  need_conda nomad 1.11.3 nomad
  need_vault
}

need_docker() {
  need_root
  need_namespaces
  need_deb dockerd:docker.io docker-compose:docker-compose iptables:iptables curl:curl dig:bind9-dnsutils nft:nftables \
    /etc/protocols:netbase /etc/ssl/certs/ca-certificates.crt:ca-certificates \
    apparmor_parser:apparmor   # required to start containers if the kernel has AppArmor
}

install_for() {
  case $1 in
    format)
      need_component fmt rustfmt
      need_pip "$RUFF"
      need_ui_packages ;;
    lints | macos | windows_types | rustdoc) need_component clippy clippy ;;
    scripts)
      need_conda shellcheck 0.9.0 shellcheck
      need_conda actionlint 1.7.12 actionlint
      need_pip "$RUFF"
      need_pip mypy==2.5.0 ;;
    deny) need_conda cargo-deny 0.19.0 cargo-deny ;;
    privileged | long_unit)
      need_root
      need_namespaces
      need_deb pebble:pebble /bin/ps:procps mkfs.ext4:e2fsprogs script:bsdutils "${NETWORK_FAULTS[@]}"
      need_powershell ;;
    try_busybox) need_deb busybox:busybox ;;
    installer)
      need_deb python3:python3 dash:dash busybox:busybox curl:curl wget:wget shasum:perl bsdtar:libarchive-tools openssl:openssl ;;
    older_systems)
      need_root
      need_namespaces
      as_root env MACHINES_SUITE=bullseye bash -ec '. tools/lib.sh; . tools/machines.sh; trap machines_down EXIT; machines_prepare' ;;
    architectures)
      need_deb python3:python3 busybox:busybox dig:bind9-dnsutils openssl:openssl qemu-aarch64-static:qemu-user-static
      need_namespaces ;;
    arm64_unit) need_deb qemu-aarch64-static:qemu-user-static ;;
    portable)
      need_deb /bin/ps:procps python3:python3 curl:curl dig:bind9-dnsutils
      need_namespaces ;;
    windows | windows_unit)
      need_wine
      need_deb dig:bind9-dnsutils openssl:openssl unzip:unzip
      need_powershell
      need_pip "$GRPC"
      need_namespaces ;;
    fuzz_targets) need_deb g++:g++ ;;
    application)
      need_deb python3:python3 curl:curl dig:bind9-dnsutils
      need_namespaces ;;
    docs)
      need_conda mdbook 0.5.2 mdbook
      need_vault
      need_deb python3:python3 curl:curl dig:bind9-dnsutils openssl:openssl jq:jq pgrep:procps nft:nftables
      need_namespaces ;;
    differential)
      need_deb python3:python3 curl:curl
      need_namespaces
      tools/setup-peers.sh "$1" ;;
    clients)
      need_namespaces
      tools/setup-peers.sh "$1" ;;
    mesh) tools/setup-peers.sh "$1" ;;
    traffic | streams)
      need_deb chromium:chromium nft:nftables openssl:openssl curl:curl
      need_conda oauth2-proxy 7.15.1 oauth2-proxy
      need_namespaces
      tools/setup-peers.sh mesh ;;
    conversations)
      need_deb python3:python3 pip3:python3-pip nft:nftables
      need_namespaces ;;
    ui)
      need_deb chromium:chromium
      need_ui_packages ;;
    credentials | revocations)
      need_deb python3:python3
      need_namespaces ;;
    aws)
      need_namespaces
      need_pip "$MOTO" boto3==1.44.5 flask==3.1.3 flask-cors==6.0.5 ;;
    s3)
      need_deb python3:python3 openssl:openssl faketime:faketime
      need_namespaces
      need_conda seaweedfs 4.18 weed ;;
    explain) need_deb python3:python3 ;;
    diagnosis | diagnoses | findings)
      need_deb python3:python3 openssl:openssl nft:nftables faketime:faketime "$FAKETIME"
      need_namespaces ;;
    demo | dockerfile) need_docker ;;
    release)
      need_docker
      need_deb /usr/bin/python3:python3 pgrep:procps
      as_root tools/kube-cluster.sh install ;;
    containers | compose)
      need_docker
      tools/setup-docker.sh >/dev/null
      need_deb /usr/bin/python3:python3 /usr/sbin/nginx:nginx-light /usr/bin/redis-server:redis-server pebble:pebble ;;
    kubernetes | pods | manifests | gateway_api | ingress_conformance)
      need_root
      need_namespaces
      need_deb /usr/bin/python3:python3 curl:curl dig:bind9-dnsutils pgrep:procps /usr/sbin/nginx:nginx-light /usr/bin/redis-server:redis-server
      need_deb lua5.1:lua5.1   # the language version of Argo CD's health checks
      as_root tools/kube-cluster.sh install ;;
    observability)
      tools/setup-peers.sh observability
      need_deb docker-compose:docker-compose dig:bind9-dnsutils
      need_namespaces ;;
    packages)
      need_root
      need_namespaces
      need_deb lintian:lintian rpm:rpm python3:python3 curl:curl
      need_deb_builder
      need_rpm_builder
      as_root bash -ec '. tools/lib.sh; . tools/machines.sh; trap machines_down EXIT; machines_prepare' ;;
    migrate)
      need_root
      need_deb jq:jq
      tools/setup-peers.sh differential
      as_root bash -ec '. tools/lib.sh; . tools/machines.sh; trap machines_down EXIT; machines_prepare' ;;
    handover)
      need_deb python3:python3
      need_namespaces
      need_vault
      tools/setup-peers.sh differential ;;
    hashicorp)
      need_nomad
      need_conda opentofu 1.11.5 tofu
      need_conda terraform-provider-consul $TERRAFORM_PROVIDER ;;
    jobs)
      need_nomad
      need_docker
      tools/setup-peers.sh mesh ;;
    vault)
      need_deb python3:python3 openssl:openssl
      need_namespaces
      need_vault ;;
    powercut | disks)
      need_root
      need_deb python3:python3 xfs_io:xfsprogs mkfs.ext4:e2fsprogs ;;
    install) need_deb nm:binutils ;;
    chaos)
      need_namespaces
      need_deb "$FAKETIME" "${NETWORK_FAULTS[@]}" ;;
    sidecars | clusters | away | years | gateways)
      need_deb python3:python3 openssl:openssl dig:bind9-dnsutils pebble:pebble "$FAKETIME"
      need_namespaces ;;
    upgrade)
      need_deb /usr/bin/python3:python3
      need_docker
      tools/setup-docker.sh >/dev/null
      tools/build-release.sh $LAST_RELEASE
      tools/build-release.sh $RELEASE_0_1 ;;
    oldest)
      need_deb python3:python3
      need_namespaces
      tools/build-release.sh $OLDEST_RELEASE ;;
  esac
}

python_test() { python3 -B -m "tests.python.$1" "${@:2}"; }

# Builds the binaries together with the tests. Separate builds would resolve different features and rebuild
# dependencies.
stage_build() {
  cargo build --locked --tests --bin weft --bin weft-demo "$@"
}

# Builds the binaries that the tiers `system` and `long` run. Benchmarks are only type-checked, by the stage
# `lints`.
stage_programs() {
  stage_build --quiet --bin=weft-{chaos,cni,differential,kubernetes,sim} --example powercut
}

stage_format() {
  cargo fmt --all --check
  cargo fmt --manifest-path tests/fuzz/Cargo.toml --check
  tools/unformatted.py
  local python
  mapfile -t python < <(linted '\.py$')
  ruff format --check --quiet "${python[@]}"
  (cd ui && npm run --silent format:check)
}

stage_lints() {
  cargo clippy --workspace --all-targets --quiet -- -D warnings
}

# Runs clippy for macOS. It includes the example `powercut`, because tools/try.sh builds it.
stage_macos() {
  tools/cross.sh aarch64-apple-darwin clippy --locked --quiet --bin weft --bin weft-demo --example powercut -- -D warnings
}

stage_windows_types() {
  tools/cross.sh $WINDOWS clippy --locked --quiet --bin weft -- -D warnings
}

# Checks the wording, names and structure of the source. Lints shell and Python, and type-checks Python outside
# tests/.
# `tools/lint-exempt.txt` lists older files that do not pass yet.
stage_scripts() {
  tools/tidy.py
  tools/module_cycles.py
  actionlint
  python_test systemd
  local shell python typed
  mapfile -t shell < <(linted '\.sh$|^\.ci/run$|^deploy/deb/p')
  shellcheck --external-sources --source-path=SCRIPTDIR "${shell[@]}"
  mapfile -t python < <(linted '\.py$')
  ruff check --quiet "${python[@]}"
  mapfile -t typed < <(printf '%s\n' "${python[@]}" | grep -v '^tests/' || true)
  [ ${#typed[@]} -eq 0 ] || mypy --strict --no-error-summary "${typed[@]}"
}

# linted PATTERN prints the tracked files whose path matches PATTERN and that are not exempt.
linted() {
  git ls-files | grep -E "$1" | grep -vxFf <(grep -v '^#' tools/lint-exempt.txt)
}

stage_deny() {
  cargo deny --log-level error check licenses bans sources
}

stage_unit() {
  tools/run-tests.sh
}

stage_privileged() {
  tools/run-tests.sh --ignored
}

stage_rustdoc() {
  # Reuse the build of the stage `lints`. `--examples` selects the same dependency features, and the first two
  # variables match those that `cargo clippy` sets.
  RUSTC_WORKSPACE_WRAPPER=$(rustc --print sysroot)/bin/clippy-driver CLIPPY_ARGS=-D__CLIPPY_HACKERY__warnings__CLIPPY_HACKERY__ \
    RUSTDOCFLAGS="-D warnings" cargo doc --workspace --lib --examples --bin=weft{,-bench,-demo,-differential} --no-deps --quiet
}

stage_try() {
  tests/try.sh "$WEFT"
}

stage_try_busybox() {
  tests/try.sh --busybox "$WEFT"
}

stage_installer() {
  python_test install_script
}

stage_runner() {
  tests/runner.sh
}

stage_application() {
  python_test application "$WEFT"
}

stage_aws() {
  "$TOOLS_DIR/python/$MOTO/bin/python" -B -m tests.python.aws "$WEFT"
}

stage_s3() {
  python_test s3 "$WEFT"
}

journey_docs() {
  tests/python/docs/run.sh "$WEFT" --short
}

stage_docs() {
  tests/python/docs/run.sh "$WEFT"
}

compare_with_consul() {
  local consul=${PEERS:-$HOME/.cache/weft-peers}/consul/usr/bin/consul
  tests/differential/run.sh "$TARGET/debug/weft-differential" --weft "$WEFT" --consul "$consul" "$@"
}

journey_differential() {
  compare_with_consul
}

stage_differential() {
  step "differential: requests to servers"
  compare_with_consul
  step "differential: requests to client agents"
  compare_with_consul --through-client
}

stage_migrate() {
  as_root tests/migrate/run.sh "$WEFT" "${PEERS:-$HOME/.cache/weft-peers}/consul/usr/bin/consul"
}

stage_handover() {
  python_test migration "$WEFT" "${PEERS:-$HOME/.cache/weft-peers}/consul/usr/bin/consul" "$TARGET/debug/weft-chaos" "$@"
}

journey_handover() {
  stage_handover data
}

journey_hashicorp() {
  as_root python3 -B -m tests.python.hashicorp.nomad "$WEFT" deployment
}

stage_hashicorp() {
  journey_hashicorp
  as_root python3 -B -m tests.python.docs.pages "$WEFT" how-to/nomad.md
  WEFT_TERRAFORM_PLUGINS=$TOOLS_DIR/conda/terraform-provider-consul-$TERRAFORM_PROVIDER/plugins python_test hashicorp.terraform "$WEFT"
}

journey_clients() {
  tests/python/clients/run.sh "$WEFT" journey
}

stage_clients() {
  tests/python/clients/run.sh "$WEFT"
}

# Checks the web UI's sources, verifies that the committed build is up to date, and runs browser tests against a
# real agent.
stage_ui() {
  cd ui || return
  npm run --silent check
  npm run --silent same
  WEFT=$WEFT npm run --silent e2e -- "$@"
}

journey_ui() {
  stage_ui refusals
}

stage_explain() {
  python_test explain "$WEFT"
}

journey_diagnosis() {
  python_test diagnosis.findings "$WEFT" --quick certificate_without_intermediate
  python_test diagnosis "$WEFT" 0 2
}

stage_diagnosis() {
  python_test diagnosis "$WEFT" 0 9
  python_test diagnosis.findings "$WEFT" certificate_without_intermediate stray_requests
}

journey_mesh() {
  python_test clients.mesh "$WEFT" standalone consul envoy xds
}

stage_mesh() {
  python_test clients.mesh "$WEFT"
}

journey_traffic() {
  python_test traffic "$WEFT" filters tls paths authorization windows-logins keep-alive traces figures
}

stage_traffic() {
  python_test traffic "$WEFT"
}

# Runs a single random sequence that includes every kind of step.
stage_credentials() {
  python_test credentials "$WEFT" 117 117 --steps=22 --every-step
}

stage_conversations() {
  python_test conversations "$WEFT"
}

journey_demo() {
  as_root tests/demo.sh "$TARGET/debug" journey
}

stage_demo() {
  as_root tests/demo.sh "$TARGET/debug"
}

# Runs a Python test as root, with a current Docker and Compose. The other stages cover the versions of Debian 12.
current_docker_test() {
  local programs
  programs=$(tools/setup-docker.sh)
  as_root env DOCKER_BIN="$programs" python3 -B -m "tests.python.$1" "${@:2}"
}

journey_containers() {
  current_docker_test containers "$WEFT" journey
}

stage_containers() {
  current_docker_test docs.pages "$WEFT" tutorials/compose.md
  current_docker_test containers "$WEFT"
  current_docker_test containers.single_host "$WEFT"
  current_docker_test containers.setup_script "$WEFT"
}

journey_compose() {
  current_docker_test compose "$WEFT" shop
}

stage_compose() {
  current_docker_test compose "$WEFT"
}

stage_kubernetes() {
  as_root python3 -B -m tests.python.kubernetes.chart
  python_test kubernetes.argocd
  as_root python3 -B -m tests.python.kubernetes "$WEFT"
}

stage_observability() {
  tests/observability.sh "$WEFT" "$TARGET/debug/weft-demo"
}

journey_packages() {
  as_root tests/packages.sh "$TARGET/debug"
  step "packages: the tutorial for virtual machines, without a package"
  as_root examples/vm-cluster/local.sh --empty "$TARGET/debug" "$PWD/tests/vm-cluster.sh"
}

stage_packages() {
  as_root tests/packages.sh "$TARGET/debug"
  step "packages: the tutorial for virtual machines, and its continuation"
  as_root examples/vm-cluster/local.sh "$TARGET/debug"
}

stage_powercut() {
  as_root env POWERCUT_BIN="$TARGET/debug/examples/powercut" tests/powercut.sh 3
}

# Installs the last commit from git, as the guide describes. Most of the long stages test this binary.
stage_install() {
  git diff --quiet HEAD || echo "note: changes that are not committed are not in the program"
  # Force a rebuild. Cargo assumes that git sources never change, and would reuse the crates of another commit.
  rm -rf "$TARGET"/release/build/weft*
  AWS_LC_SYS_NO_JITTER_ENTROPY=1 cargo install --git "file://$PWD" --rev "$(git rev-parse HEAD)" weft --locked \
    --quiet --root "$TARGET/installed" --target-dir "$TARGET"
  echo "$("$INSTALLED" version | sed -n 1p): $(($(stat -c %s "$INSTALLED") >> 20)) MiB"
  [ "$(readelf --sections "$INSTALLED" | grep -cE 'debug_info|symtab')" = 0 ] || die "the program is not stripped"
  local symbols
  symbols=$(nm --quiet --defined-only "$TARGET"/release/build/aws-lc-sys/*/out/*.a)
  [[ $symbols != *jent_* ]] || die "the program has aws-lc's jitter entropy, unlike that of cargo build (ADR 41)"
}

stage_release() {
  rm -rf "$TARGET/release-files"
  tools/release.sh "$(cargo pkgid -p weft | sed 's/.*[#@]//')" "$TARGET/release-files"
  as_root tests/release.sh "$TARGET/release-files"
  as_root python3 -B -m tests.python.kubernetes.architectures "$TARGET/release-files"
}

need_release_files() { [ -d "$TARGET/release-files" ] || die "run the stage release first"; }

stage_older_systems() {
  need_release_files
  as_root tests/older-systems.sh "$TARGET/release-files"
}

stage_architectures() {
  local programs=$TARGET/release-programs architecture
  need_release_files
  rm -rf "$programs"
  for architecture in amd64 arm64; do
    mkdir -p "$programs/$architecture"
    tar -C "$programs/$architecture" --strip-components=1 -xf "$TARGET"/release-files/weft-[0-9]*-linux-$architecture.tar.gz
  done
  tests/try.sh --busybox "$programs/amd64/weft"
  tools/with-arm64.sh tests/try.sh "$programs/arm64/weft"
  python_test long.architectures "$programs"/{amd64,arm64}/weft
}

stage_arm64_unit() {
  tools/cross.sh aarch64-unknown-linux-musl test --locked --quiet --no-fail-fast --lib --package=weft-{base,raft,catalog,proto,identity}
}

# Tests the feature `portable`. It uses a separate target directory, because the other stages need the regular
# binary.
# Tests the programs of the zip file, which is made from a debug build.
stage_windows() {
  local files=$TARGET/windows-files
  tools/cross.sh $WINDOWS build --locked --quiet --bin weft --bin weft-demo
  rm -rf "$files"
  BUILT=$TARGET/$WINDOWS/debug tools/release-windows.sh "$(cargo pkgid -p weft | sed 's/.*[#@]//')" "$files"
  unzip -q "$files"/*.zip -d "$files"
  "$TOOLS_DIR/python/$GRPC/bin/python" -B -m tests.python.windows "$WEFT" "$files"
}

stage_windows_unit() {
  local skipped
  mapfile -t skipped < <(sed '/^#/d; /^$/d; s/^/--skip=/' tests/not-under-wine.txt)
  tools/cross.sh $WINDOWS test --locked --no-fail-fast --lib "${PORTABLE_CRATES[@]/#/--package=weft-}" -- --quiet "${skipped[@]}"
}

stage_portable() {
  export CARGO_TARGET_DIR=$TARGET/portable
  stage_build --features weft/portable
  tests/try.sh "$CARGO_TARGET_DIR/debug/weft"
  python_test application "$CARGO_TARGET_DIR/debug/weft" --portable
  tools/run-tests.sh --portable
}

stage_dockerfile() {
  tests/dockerfile.sh
}

# long_test MODULE ARGUMENT...
long_test() {
  [ -x "$INSTALLED" ] || die "run the stage install first"
  python_test "long.$1" "$INSTALLED" "${@:2}"
}

stage_upgrade() {
  local release
  long_test mixed_versions "$(tools/build-release.sh $LAST_RELEASE)" "$(tools/build-release.sh $RELEASE_0_1)"
  for release in $LAST_RELEASE $RELEASE_0_1; do
    long_test offline_start "$(tools/build-release.sh "$release")"
    current_docker_test compose.upgrade "$INSTALLED" "$(tools/build-release.sh "$release")" "$release"
  done
}

stage_oldest() {
  long_test oldest_version "$(tools/build-release.sh $OLDEST_RELEASE)"
  long_test offline_start "$(tools/build-release.sh $OLDEST_RELEASE)"
}

stage_clusters() {
  long_test clusters --minutes="$SCALE"
}

stage_gateways() {
  long_test edge
}

stage_diagnoses() {
  python_test diagnosis "$INSTALLED" 0 $((100 * SCALE - 1))
}

stage_revocations() {
  python_test credentials "$INSTALLED" 0 $((10 * SCALE - 1)) --steps=30
}

stage_findings() {
  python_test diagnosis.findings "$INSTALLED"
}

stage_jobs() {
  as_root python3 -B -m tests.python.hashicorp.nomad "$INSTALLED" weft
  as_root python3 -B -m tests.python.hashicorp.nomad "$INSTALLED" envoy
  # Use the debug build, because the image also needs weft-demo, which the stage `install` does not build.
  as_root python3 -B -m tests.python.hashicorp.nomad "$WEFT" image
}

# upgrade_kubernetes_from COMMIT [OPTION]
upgrade_kubernetes_from() {
  as_root python3 -B -m tests.python.kubernetes "$WEFT" upgrade "$(tools/build-release.sh "$1" weft-{demo,cni,kubernetes})" "$@"
}

# Uses the debug build, because the image also needs the controller and the CNI plugin, which `install` does not
# build.
stage_pods() {
  local mode
  as_root python3 -B -m tests.python.docs.pages "$WEFT" tutorials/kubernetes.md
  as_root python3 -B -m tests.python.kubernetes.nodes "$WEFT"
  as_root python3 -B -m tests.python.kubernetes "$WEFT" operation
  as_root python3 -B -m tests.python.kubernetes "$WEFT" adoption
  as_root python3 -B -m tests.python.kubernetes "$WEFT" changes
  as_root python3 -B -m tests.python.kubernetes "$WEFT" gateways
  as_root python3 -B -m tests.python.kubernetes "$WEFT" egress
  as_root python3 -B -m tests.python.kubernetes "$WEFT" ingress
  as_root python3 -B -m tests.python.kubernetes "$WEFT" migration
  as_root python3 -B -m tests.python.kubernetes "$WEFT" clusters
  as_root python3 -B -m tests.python.kubernetes "$WEFT" gitops $LAST_RELEASE
  as_root python3 -B -m tests.python.kubernetes "$WEFT" liveness
  upgrade_kubernetes_from $LAST_RELEASE
  upgrade_kubernetes_from $RELEASE_0_1 --without-routing
  for mode in iptables nftables; do
    as_root env PROXY_MODE=$mode WEFT_LONG_SCALE="$SCALE" python3 -B -m tests.python.kubernetes "$WEFT" long
  done
}

stage_manifests() {
  local mode
  for mode in iptables nftables; do
    as_root env PROXY_MODE=$mode python3 -B -m tests.python.kubernetes "$WEFT" manifests
  done
}

stage_gateway_api() {
  as_root python3 -B -m tests.python.kubernetes "$WEFT" gateway-api "${WEFT_GATEWAY_API:?set it to a checkout of the Gateway API 1.6.1}"
}

stage_ingress_conformance() {
  as_root python3 -B -m tests.python.kubernetes "$WEFT" ingress-conformance \
    "${WEFT_INGRESS_CONFORMANCE:?set it to a checkout of ingress-controller-conformance}"
}

stage_vault() {
  python_test hashicorp.vault "$INSTALLED"
}

stage_streams() {
  python_test traffic "$INSTALLED" streams
}

stage_sidecars() {
  long_test sidecars
}

stage_away() {
  long_test away
}

stage_years() {
  long_test years
}

stage_disks() {
  as_root env POWERCUT_BIN="$TARGET/debug/examples/powercut" tests/powercut.sh $((4 * SCALE))
  as_root python3 -B -m tests.python.long.disks "$INSTALLED" --cuts $((100 * SCALE)) --kills $((100 * SCALE)) --full $((10 * SCALE)) --lying
}

stage_chaos() {
  "$TARGET/debug/weft-chaos" --weft "$INSTALLED" --minutes $((6 * SCALE))
}

stage_simulation() {
  "$TARGET/debug/weft-sim" world --seeds "100..$((100 + 100 * SCALE * SCALE))"   # `long_unit` covers the first 100 seeds
}

long_run() { WEFT_LONG=1 WEFT_TEST_SECONDS=$((3600 * SCALE)) tools/run-tests.sh "$@"; }

stage_properties() {
  WEFT_LOG_ROUNDS=$((4000 * SCALE)) PROPTEST_CASES=$((1000 * SCALE)) long_run raft/log_faults config/ dns/ http/
}

stage_soak() {
  WEFT_RAFT_SOAK_SECONDS=$((180 * SCALE)) long_run raft/purge_soak
}

# Runs the long variants of the end-to-end tests and simulations.
stage_long_unit() {
  local modules
  mapfile -t modules < <(grep -rlE '\b(times|check_duration)\(' tests/e2e | sed 's|^tests/e2e/||; s|/|::|g; s|\.rs$|::|; s|^|e2e/|')
  export WEFT_TEST_JOBS=2   # these tests are sensitive to timing
  long_run "${modules[@]}" sim/
  long_run --ignored "${modules[@]}"
}

stage_fuzz_targets() {
  cp Cargo.lock tests/fuzz/   # use the same dependency versions as the main workspace
  RUSTFLAGS="--cfg fuzzing" cargo build --quiet --manifest-path tests/fuzz/Cargo.toml
}
