# shellcheck shell=bash
# Helper functions that the scripts in this folder source.

# Prints a heading with the seconds since the script began.
step() { printf '\n== %s  (%ss)\n' "$*" "$SECONDS"; }

# Prints the header comment of the running script, and exits. The working directory must be the repository root.
usage() { sed -n '2,/^[^#]/s/^# \?//p' "tools/${0##*/}"; exit; }

die() { printf 'error: %s\n' "$*" >&2; exit 1; }

# Succeeds if this user is root or can use sudo. On a terminal, sudo may prompt for a password.
has_root() {
  [ "$(id -u)" = 0 ] || sudo -n true 2>/dev/null || { [ -t 0 ] && command -v sudo >/dev/null && sudo -v; }
}

# Runs a command as root, with this user's PATH and HOME.
as_root() {
  if [ "$(id -u)" = 0 ]; then "$@"; else sudo env PATH="$PATH" HOME="$HOME" "$@"; fi
}

# need_deb PROGRAM:PACKAGE... installs each package whose program is not on PATH. For a package without a program,
# give the absolute path of one of its files, which may contain `*`.
need_deb() {
  local missing=() pair
  for pair in "$@"; do
    command -v "${pair%%:*}" >/dev/null || { [[ $pair = /* ]] && compgen -G "${pair%%:*}" >/dev/null; } ||
      missing+=("${pair#*:}")
  done
  [ ${#missing[@]} -eq 0 ] && return 0
  has_root || die "installing these packages needs root or sudo: ${missing[*]}"
  echo "installing: ${missing[*]}"
  as_root bash -c "$(declare -f apt_install); apt_install ${missing[*]}" || die "apt could not install: ${missing[*]}"
}

# apt_install PACKAGE... installs packages without starting their daemons, because the tests start their own.
# Needs root.
apt_install() {
  local policy=/usr/sbin/policy-rc.d log
  # Serialize installations, because they share the policy file.
  exec 9</etc/apt && flock 9 || return
  log=$(mktemp)
  if [ -e $policy ]; then policy=; else printf '#!/bin/sh\nexit 101\n' >$policy && chmod +x $policy; fi
  # shellcheck disable=SC2064  # expand the paths now
  trap "rm -f $log $policy" EXIT
  # Ignore a failed update, because these packages may not need the source that failed.
  apt-get update -qq
  DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends -o DPkg::Lock::Timeout=300 "$@" >"$log" 2>&1 ||
    { tail -n 20 "$log" >&2; return 1; }
}

# Runs cargo with transparent huge pages for the compiler's allocator, which avoids most page faults.
cargo() { MALLOC_CONF=${MALLOC_CONF:-thp:always,metadata_thp:always} command cargo "$@"; }

# Tools are cached outside the repository, so that a fresh clone can reuse them.
TOOLS_DIR=${WEFT_TOOLS_DIR:-${XDG_CACHE_HOME:-$HOME/.cache}/weft-tools}
# Add sbin, which has Debian's daemons and administration tools. with-prerequisites.sh sets WEFT_KEEP_PATH to hide
# them.
[ -n "${WEFT_KEEP_PATH:-}" ] || PATH=$TOOLS_DIR/bin:$PATH:/usr/sbin:/sbin

# need_cargo NAME VERSION [OPTION...] builds and caches a cargo tool. The options are passed to `cargo install`.
# The tools run for seconds and would take minutes to optimize, so only their C code (compression) is optimized.
need_cargo() {
  command -v "$1" >/dev/null && return 0
  echo "building $1 $2 once into $TOOLS_DIR"
  CARGO_TARGET_DIR=$TOOLS_DIR/target CARGO_PROFILE_DEV_DEBUG=false CARGO_PROFILE_DEV_DEBUG_ASSERTIONS=false CFLAGS=-O1 \
    cargo install --quiet --locked --debug --root "$TOOLS_DIR" "$1@$2" "${@:3}"
}

# need_conda NAME VERSION PROGRAM... installs a package of conda-forge once, and puts these programs of it on PATH.
need_conda() {
  local prefix=$TOOLS_DIR/conda/$1-$2 program
  if [ ! -e "$prefix/installed" ]; then
    echo "installing $1 $2 of conda-forge once into $TOOLS_DIR"
    rm -rf "$prefix"
    if command -v micromamba >/dev/null; then
      micromamba create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge "$1=$2" >/dev/null
    else
      need_pip py-rattler==0.30.0
      "$TOOLS_DIR/python/py-rattler==0.30.0/bin/python" tools/conda_install.py "$prefix" "$1=$2"
    fi
    touch "$prefix/installed"
  fi
  mkdir -p "$TOOLS_DIR/bin"
  for program in "${@:3}"; do ln -sf "$prefix/bin/$program" "$TOOLS_DIR/bin/$program"; done
}

# Debian 12 has Node.js 18, which is too old for the web UI's tools.
need_node() {
  need_conda nodejs 26 node npm
}

# aws-lc needs NASM for its assembly code on Windows.
need_mingw() { need_deb x86_64-w64-mingw32-gcc:gcc-mingw-w64-x86-64-win32 nasm:nasm; }

need_wine() {
  need_mingw
  need_deb wineserver:wine /usr/lib/wine/wine64:wine64
}

need_deb_builder() {
  need_deb strip:binutils dpkg-shlibdeps:dpkg-dev
  need_cargo cargo-deb 3.8.0
}

need_rpm_builder() {
  # Optimize the hash crates, because cargo-generate-rpm hashes the package several times.
  need_cargo cargo-generate-rpm 0.21.1 --config=profile.dev.package.{sha2,sha3,keccak}.opt-level=3
}

need_python() {
  need_deb python3:python3
  python3 -c 'import ensurepip' 2>/dev/null || need_deb no-venv:python3-venv
}

# need_pip NAME==VERSION [OTHER==VERSION...] installs Python packages once into a separate virtual environment, and
# puts the program NAME on PATH.
need_pip() {
  local python=$TOOLS_DIR/python/$1 program=${1%==*}
  if [ ! -e "$python/installed" ]; then
    need_python
    echo "installing $1 once into $TOOLS_DIR"
    python3 -m venv --clear "$python"
    "$python/bin/pip" install --quiet --disable-pip-version-check "$@"
    touch "$python/installed"
  fi
  mkdir -p "$TOOLS_DIR/bin"
  [ ! -x "$python/bin/$program" ] || ln -sf "$python/bin/$program" "$TOOLS_DIR/bin/$program"
}

# wait_for SECONDS COMMAND... retries the command until it succeeds, and fails after the timeout.
wait_for() {
  local deadline=$((SECONDS + $1)); shift
  until "$@" >/dev/null 2>&1; do
    [ $SECONDS -lt $deadline ] || return 1
    sleep 0.1
  done
}
