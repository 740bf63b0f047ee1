# shellcheck shell=bash
# Small helpers of the scripts in this folder. Sourced, never run.

# Prints a heading with the seconds since the script began.
step() { printf '\n== %s  (%ss)\n' "$*" "$SECONDS"; }

die() { printf 'error: %s\n' "$*" >&2; exit 1; }

as_root() {
  if [ "$(id -u)" = 0 ]; then "$@"
  elif command -v sudo >/dev/null; then sudo "$@"
  else die "'$*' needs root: run this script as root, or install sudo"; fi
}

# need_deb PROGRAM:PACKAGE... installs the packages whose program is missing, quietly. The program counts, not
# the package: one that came from elsewhere is as good.
need_deb() {
  local missing=() pair
  for pair in "$@"; do
    command -v "${pair%%:*}" >/dev/null 2>&1 || missing+=("${pair#*:}")
  done
  [ ${#missing[@]} -eq 0 ] && return 0
  echo "installing: ${missing[*]}"
  as_root apt-get update -qq
  as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${missing[@]}" >/dev/null
}

# With huge pages, the compiler's allocator saves most of its page faults.
cargo() { MALLOC_CONF=${MALLOC_CONF:-thp:always,metadata_thp:always} command cargo "$@"; }

# Cargo tools live outside the tree, so that a fresh clone finds them again.
TOOLS_DIR=${WEFT_TOOLS_DIR:-${XDG_CACHE_HOME:-$HOME/.cache}/weft-tools}
PATH=$TOOLS_DIR/bin:$PATH

# need_cargo NAME VERSION [OPTION...] builds a cargo tool once; the options are those of `cargo install`. These tools run for
# seconds, and optimizing them would take minutes. Only their C code is optimized, which compresses the packages.
need_cargo() {
  command -v "$1" >/dev/null && return 0
  echo "building $1 $2 once into $TOOLS_DIR"
  CARGO_TARGET_DIR=$TOOLS_DIR/target CARGO_PROFILE_DEV_DEBUG=false CARGO_PROFILE_DEV_DEBUG_ASSERTIONS=false CFLAGS=-O1 \
    cargo install --quiet --locked --debug --root "$TOOLS_DIR" "$1@$2" "${@:3}"
}

# need_prebuilt NAME VERSION [OPTION...] is need_cargo for a tool that conda-forge has. With micromamba, it is not built.
need_prebuilt() {
  command -v "$1" >/dev/null && return 0
  local prefix=$TOOLS_DIR/conda/$1
  if command -v micromamba >/dev/null &&
    micromamba create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge "$1=$2" >/dev/null; then
    mkdir -p "$TOOLS_DIR/bin"
    ln -sf "$prefix/bin/$1" "$TOOLS_DIR/bin/$1"
  else
    need_cargo "$@"
  fi
}

need_deb_builder() {
  need_deb strip:binutils dpkg-shlibdeps:dpkg-dev
  need_cargo cargo-deb 3.8.0
}

need_rpm_builder() {
  # It hashes the package several times.
  need_cargo cargo-generate-rpm 0.21.1 --config=profile.dev.package.{sha2,sha3,keccak}.opt-level=3
}

# need_pip NAME==VERSION... installs Python tools into an environment of their own; its programs are then on PATH.
need_pip() {
  local python=$TOOLS_DIR/python wanted="$*"
  PATH=$python/bin:$PATH
  [ "$(cat "$python/installed" 2>/dev/null)" != "$wanted" ] || return 0
  python3 -c 'import ensurepip' 2>/dev/null || need_deb no-venv:python3-venv
  python3 -m venv --clear "$python"
  "$python/bin/pip" install --quiet --disable-pip-version-check "$@"
  printf '%s' "$wanted" >"$python/installed"
}

# wait_for SECONDS COMMAND... until it succeeds.
wait_for() {
  local deadline=$((SECONDS + $1)); shift
  until "$@" >/dev/null 2>&1; do
    [ $SECONDS -lt $deadline ] || return 1
    sleep 0.1
  done
}
