#!/usr/bin/env bash
# Runs a Windows program under Wine. On first use, creates the Wine prefix in WINEPREFIX (default: target/wine).
#   tools/wine.sh target/x86_64-pc-windows-gnu/debug/weft.exe version
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
case ${1:--h} in -h | --help) exec sed -n '2,/^[^#]/s/^# //p' "$0" ;; esac

WINEPREFIX=${WINEPREFIX:-$(realpath -m "${CARGO_TARGET_DIR:-$root/target}")/wine}
# The overrides keep Wine from downloading Mono and Gecko, and from creating menu entries.
export WINEPREFIX WINEDEBUG=${WINEDEBUG:--all} WINEDLLOVERRIDES='mscoree,mshtml,winemenubuilder.exe=' LC_ALL=C.UTF-8
unset DISPLAY WAYLAND_DISPLAY
# Debian's `wine` command prints a notice about 32-bit support on every run.
wine=$(PATH=/usr/lib/wine:$PATH command -v wine64 || command -v wine)

create_prefix() {
  local library=$WINEPREFIX/drive_c/windows/system32/bcryptprimitives.dll
  "$wine" wineboot --init
  "$wine" winecfg -v win10
  # Rust's standard library imports ProcessPrng, which Wine 8 lacks.
  [ -e "$library" ] || x86_64-w64-mingw32-gcc -shared -o "$library" -x c - -ladvapi32 <<'C'
unsigned char SystemFunction036(void *buffer, unsigned long length);
__declspec(dllexport) int ProcessPrng(void *buffer, unsigned long long length) { return SystemFunction036(buffer, length); }
C
  touch "$WINEPREFIX/ready"
}

mkdir -p "$WINEPREFIX"
# Wine's background processes would otherwise keep the caller's pipes open.
[ -e "$WINEPREFIX/ready" ] || create_prefix </dev/null >"$WINEPREFIX/creation.log" 2>&1
exec "$wine" "$@"
