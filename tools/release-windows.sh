#!/usr/bin/env bash
# Builds the Windows zip file of the working tree into the folder OUT. Runs on Debian or Ubuntu. tools/release.sh calls this
# script, and adds the checksum.
#   tools/release-windows.sh VERSION OUT
#   BUILT=FOLDER tools/release-windows.sh VERSION OUT   for tests: uses weft.exe and weft-demo.exe in FOLDER
set -euo pipefail
version=${1:-} out=${2:+$(realpath -m "$2")} built=${BUILT:+$(realpath -e "$BUILT")}
cd "$(dirname "$0")/.."
. tools/lib.sh
case $#:$version in
  1:-h | 1:--help) usage ;;
  2:[0-9]*) ;;
  *) die "usage: tools/release-windows.sh VERSION OUT, with a version such as 1.2.3" ;;
esac

TRIPLE=x86_64-pc-windows-gnu
commit=$(git rev-parse --short=8 "${BUILT_COMMIT:-HEAD}")
name=weft-$version-windows-amd64
need_wine
need_deb zip:zip
work=$(mktemp -d)
export WINEPREFIX=$work/wine
trap 'wineserver --kill 2>/dev/null || true; rm -rf "$work"' EXIT

if [ -z "$built" ]; then
  WEFT_REVISION=$commit tools/cross.sh $TRIPLE build --locked --profile dist -p weft -p weft-demo --bin weft --bin weft-demo
  built=$(realpath "${CARGO_TARGET_DIR:-target}")/$TRIPLE/dist
fi
files=$work/files
mkdir "$files"
x86_64-w64-mingw32-strip --strip-debug -o "$files/weft.exe" "$built/weft.exe"
x86_64-w64-mingw32-strip -o "$files/weft-demo.exe" "$built/weft-demo.exe"
printed=$(tools/wine.sh "$files/weft.exe" version)
[[ $printed = "weft v$version"[[:space:]]*"$commit"* ]] || die "$built/weft.exe is not version $version at $commit; it prints: $printed"

tools/wine.sh "$files/weft.exe" completion powershell >"$files/completion.ps1"
cp LICENSE "$files/LICENSE.txt"
{ echo "The programs contain the runtime of MinGW-w64."; echo; cat /usr/share/doc/mingw-w64-common/copyright; } >"$files/NOTICE.txt"
printf 'Version: %s\r\nCommit: %s\r\nSystem: Windows\r\nArchitecture: amd64\r\n' "$version" "$commit" >"$files/RELEASE.txt"
# Fixed times make the archive reproducible. It has no top folder, so that it unpacks straight into %ProgramFiles%\weft.
touch -d "@$(git log -1 --format=%ct)" "$files"/*
mkdir -p "$out"
rm -f "$out/$name.zip"
(cd "$files" && TZ=UTC zip --quiet -X "$out/$name.zip" -- *)
