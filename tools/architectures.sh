# shellcheck shell=bash
# The architectures of a release, and functions that inspect programs without running them. Sourced after lib.sh.
# File names, deb packages and images use Debian's names for the architectures.

# shellcheck disable=SC2034  # used by the scripts that source this file
ARCHITECTURES=(amd64 arm64)

# machine_name ARCHITECTURE prints the name that the kernel, Rust, rpm and qemu use.
machine_name() {
  case $1 in
    amd64) echo x86_64 ;;
    arm64) echo aarch64 ;;
    *) die "unknown architecture $1: use amd64 or arm64" ;;
  esac
}

# program_architecture FILE prints amd64, arm64 or unknown.
program_architecture() {
  case $(LC_ALL=C readelf --file-header "$1" 2>/dev/null) in
    *Machine:*X86-64*) echo amd64 ;;
    *Machine:*AArch64*) echo arm64 ;;
    *) echo unknown ;;
  esac
}

# is_static FILE succeeds if the program needs neither a dynamic loader nor a shared library.
is_static() {
  local headers
  headers=$(LC_ALL=C readelf --program-headers --dynamic "$1") && [[ $headers != *INTERP* && $headers != *"(NEEDED)"* ]]
}

# need_binutils ARCHITECTURE installs MACHINE-linux-gnu-strip, because `strip` only reads programs of the host's architecture.
need_binutils() {
  local machine
  machine=$(machine_name "$1")
  need_deb readelf:binutils "$machine-linux-gnu-strip:binutils-${machine/_/-}-linux-gnu"
}
