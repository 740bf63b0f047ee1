#!/bin/sh
# Installs the program weft from the files of a release. Run it with --help for the arguments.
#
# This script also runs on Alpine and macOS, so it uses only POSIX sh and options that the GNU, BusyBox and BSD tools share.
# The shell parses the whole block in braces before it runs any command, so a truncated download of this script runs nothing.
{
set -eu

usage() {
  cat <<'END'
Usage: install.sh [--dir DIRECTORY] [--allow-http] SOURCE

Installs weft for this machine from a release, after verifying its checksum.

  SOURCE           the base URL or the folder that has the release's SHA256SUMS and tarballs
  --dir DIRECTORY  where to install weft; default: /usr/local/bin for root, ~/.local/bin for other users
  --allow-http     accept plain HTTP from other hosts and in redirects; only for a network that you trust
END
}

main() {
  parse_arguments ${1+"$@"}
  check_source
  detect_platform
  check_tools

  work='' created='' child=''
  trap clean_up EXIT
  # dash and BusyBox ash do not run the EXIT trap when a signal ends the shell.
  trap 'end_by_signal HUP' HUP
  trap 'end_by_signal INT' INT
  trap 'end_by_signal PIPE' PIPE
  trap 'end_by_signal TERM' TERM QUIT

  prepare_directory
  fetch SHA256SUMS
  select_tarball
  printf 'Fetching %s\n' "$release/$tarball"
  fetch "$tarball"
  verify_checksum
  unpack_program
  check_program
  replace_program
  report_path
}

# die PROBLEM REMEDY
die() {
  printf 'error: %s\n%s\n' "$1" "$2" >&2
  exit 1
}

has_command() { command -v "$1" >/dev/null 2>&1; }

parse_arguments() {
  release='' directory='' allow_http=false
  while [ $# -gt 0 ]; do
    case $1 in
      -h | --help) usage; exit 0 ;;
      --allow-http) allow_http=true ;;
      --dir)
        [ -n "${2:-}" ] || die "--dir needs a directory" "$(usage)"
        directory=$2
        shift ;;
      --dir=?*) directory=${1#*=} ;;
      -*) die "unknown option $1" "$(usage)" ;;
      *)
        [ -z "$release" ] || die "there is more than one source: $release and $1" "$(usage)"
        release=$1 ;;
    esac
    shift
  done
  [ -n "$release" ] || die "the base URL or the folder of a release is missing" "$(usage)"

  if [ -z "$directory" ] && [ "$(id -u)" = 0 ]; then
    directory=/usr/local/bin
  elif [ -z "$directory" ]; then
    [ -n "${HOME:-}" ] || die "HOME is not set, so there is no default directory" "Choose a directory with --dir."
    directory=$HOME/.local/bin
  fi
  case $directory in /*) ;; *) directory=$PWD/$directory ;; esac
}

# Validates the source and sets `transport`. Plain HTTP to other hosts requires --allow-http, because the
# checksums come from the same source as the tarball and cannot detect a forged response.
check_source() {
  case $release in
    https://?*) transport=https ;;
    http://?*)
      transport=http
      if is_loopback "$release"; then
        # Bypass any proxy, because it would send the request to another host.
        unset http_proxy HTTP_PROXY all_proxy ALL_PROXY
      elif ! $allow_http; then
        die "$release uses plain HTTP, so anyone on the network path could replace both weft and its checksum" \
          "Use an https:// URL or a folder. On a network that you trust, add --allow-http."
      fi ;;
    *://*) die "$release is not a supported URL" "Use an https:// URL, or the path of a folder." ;;
    *)
      transport=folder
      [ -d "$release" ] || die "$release is not a folder" "Name the folder that has SHA256SUMS, or a URL that begins with https://." ;;
  esac
  release=${release%/}
}

is_loopback() {
  authority=${1#http://}
  authority=${authority%%/*}
  case $authority in
    # In http://localhost:80@example.com, the host is example.com.
    *@*) return 1 ;;
    127.0.0.1 | 127.0.0.1:* | localhost | localhost:* | '[::1]' | '[::1]':*) return 0 ;;
    *) return 1 ;;
  esac
}

# Sets `platform`. The Linux builds are static, so only the kernel's architecture matters, even with a 32-bit
# userland.
detect_platform() {
  system=$(uname -s)
  machine=$(uname -m)
  # Under Rosetta, uname reports x86_64 on an arm64 Mac.
  if [ "$system" = Darwin ] && [ "$(PATH=$PATH:/usr/sbin sysctl -n hw.optional.arm64 2>/dev/null)" = 1 ]; then
    machine=arm64
  fi
  case $system/$machine in
    Linux/x86_64 | Linux/amd64) platform=linux-amd64 ;;
    Linux/aarch64 | Linux/arm64) platform=linux-arm64 ;;
    Darwin/arm64) platform=darwin-arm64 ;;
    Linux/i?86 | Linux/armv*) die "there is no build of weft for 32-bit Linux ($machine)" "Use a 64-bit kernel on x86-64 or arm64." ;;
    *) die "there is no build of weft for $system on $machine" "Use Linux on x86-64 or arm64, or macOS on arm64." ;;
  esac
}

check_tools() {
  has_command sha256sum || has_command shasum ||
    die "neither sha256sum nor shasum is on PATH, so the checksum cannot be verified" "Install one of these programs."
  has_command tar || die "tar is not on PATH" "Install tar and gzip."
  [ "$transport" = folder ] || has_command curl || has_command wget ||
    die "neither curl nor wget is on PATH" "Install curl, or copy the release's files into a folder and name that folder."
}

clean_up() {
  # Ignore further signals, because a closing terminal sends more than one.
  trap '' HUP INT QUIT PIPE TERM
  trap - EXIT
  set +eu
  if [ -n "$child" ]; then
    # Use SIGKILL. The child has no state to save, and may not have reset its inherited signal handlers yet.
    kill -s KILL $! 2>/dev/null
    wait 2>/dev/null
  fi
  [ -z "$work" ] || rm -rf "$work"
  printf '%s' "$created" | while IFS= read -r path; do rmdir "$path" 2>/dev/null; done
  return 0
}

# end_by_signal SIGNAL cleans up and then raises the signal, so that a calling shell sees the interruption and stops too.
end_by_signal() {
  clean_up
  printf 'error: interrupted; nothing was installed in %s\nRun the command again to install weft.\n' "$directory" >&2
  trap - "$1"
  kill -s "$1" $$
  exit 1
}

# Runs a command, and stores its output in $work/log and its exit code in `status`.
# The command runs in the background, because a shell delays traps during a foreground command, but not during
# `wait`.
run_interruptibly() {
  child=running status=0
  "$@" </dev/null >"$work/log" 2>&1 &
  wait $! 2>>"$work/log" || status=$?
  child=''
  return $status
}

# Sets `work` to a temporary directory within the destination: a rename is only atomic within one file system, and /tmp may be
# mounted with noexec.
prepare_directory() {
  [ ! -d "$directory/weft" ] || die "$directory/weft is a directory" "Remove that directory, or choose another with --dir."
  umask 022
  remedy="Choose another directory with --dir, or run the script as a user who can write there."
  create_directory "$directory" || die "cannot create the directory $directory" "$remedy"
  # Ignore signals during mktemp. If mktemp were interrupted, the new directory could not be cleaned up.
  work=$(trap '' HUP INT QUIT TERM; mktemp -d "$directory/.weft-install.XXXXXX") || die "cannot write to $directory" "$remedy"
  # Normalize the path without resolving symbolic links, so that it can be compared with PATH. A path with `..` is
  # resolved physically, as mkdir has done.
  case $directory in
    */..*) directory=$(cd -P "$directory" && pwd) ;;
    *) directory=$(cd "$directory" && pwd) ;;
  esac
}

# Works like `mkdir -p`, and lists the new directories in `created`, one on each line and the deepest first.
create_directory() {
  [ -d "$1" ] || create_directory "$(dirname "$1")" || return 1
  [ ! -d "$1" ] || return 0
  created="$1
$created"
  mkdir "$1"
}

# fetch NAME copies a file of the release into $work. A local file is copied too, so that it cannot change after verification.
fetch() {
  if [ "$transport" = folder ]; then
    run_interruptibly cp -- "$release/$1" "$work/$1" ||
      die "cannot copy $release/$1: $(cat "$work/log")" "Check that the folder has this file, and that $directory has free space."
  elif has_command curl; then
    download_with_curl "$release/$1" "$work/$1"
  else
    download_with_wget "$release/$1" "$work/$1"
  fi
}

# download_with_curl URL FILE
download_with_curl() {
  protocols=https
  ! $allow_http || protocols=https,http
  run_interruptibly curl --fail --silent --show-error --globoff --location --proto-redir "=$protocols" \
    --connect-timeout 30 --speed-limit 1 --speed-time 60 --output "$2" "$1" && return 0
  # Exit code 1 means that the protocol is not allowed.
  [ "$status" != 1 ] || refuse_redirect "$1"
  fail_download "$1" "$(head -n 1 "$work/log")"
}

# download_with_wget URL FILE. wget has no option that limits redirects to HTTPS, so the response headers are checked afterwards.
download_with_wget() {
  run_interruptibly wget -S -O "$2" "$1" || true
  # Some builds of BusyBox skip certificate verification, and only print this warning.
  if grep -q 'certificate validation not implemented' "$work/log"; then
    die "this wget does not verify the TLS certificate of $1" "Install curl, or copy the release's files into a folder and name that folder."
  fi
  [ "$status" = 0 ] || fail_download "$1" "$(grep . "$work/log" | tail -n 2)"
  ! $allow_http || return 0
  # A relative redirect has no scheme, and keeps the protocol of the request.
  unsafe='^ *location:[[:space:]]*[a-z][a-z0-9+.-]*:'
  [ "$transport" = https ] || unsafe='^ *location:'
  if grep -i "$unsafe" "$work/log" | grep -qiv '^ *location:[[:space:]]*https://'; then refuse_redirect "$1"; fi
}

# fail_download URL CAUSE
fail_download() {
  # Fall back to the exit code, because the log is empty if the disk is full.
  die "cannot download $1: ${2:-exit code $status}" \
    "Check the network, that the source is the base URL of a release's files, and that $directory has free space."
}

refuse_redirect() {
  die "$1 redirects to a URL without HTTPS, so anyone on the network path could replace the file" \
    "Use a source that serves its files with HTTPS. On a network that you trust, add --allow-http."
}

# Sets `tarball`, `version` and `expected` from the line of SHA256SUMS for this platform.
select_tarball() {
  # The version must begin with a digit, which excludes image archives. It cannot contain a slash, which could
  # escape $work.
  LC_ALL=C sed -nE "s/^([0-9a-f]{64}) [ *]weft-([0-9][0-9A-Za-z.+-]*)-$platform\\.tar\\.gz\$/\\1 \\2/p" "$work/SHA256SUMS" >"$work/matches"
  {
    read -r expected version || die "$release/SHA256SUMS lists no weft-VERSION-$platform.tar.gz" \
      "Check that the source is a release of weft with a build for $platform, or build weft from source."
    ! read -r _ other || die "$release/SHA256SUMS lists more than one version for $platform: $version and $other" \
      "Use a source that has the files of a single release."
  } <"$work/matches"
  tarball=weft-$version-$platform.tar.gz
}

verify_checksum() {
  if has_command sha256sum; then actual=$(sha256sum <"$work/$tarball"); else actual=$(shasum -a 256 <"$work/$tarball"); fi
  actual=${actual%% *}
  [ "$actual" = "$expected" ] || die "wrong checksum of $release/$tarball: it is $actual, but SHA256SUMS has $expected" \
    "The file is damaged or was altered. Download it again; if the checksum is still wrong, do not use this source."
}

# Extracts to standard output, so that the paths, owners and modes in the tarball have no effect.
unpack_program() {
  tar -xzOf "$work/$tarball" "${tarball%.tar.gz}/weft" >"$work/weft" ||
    die "cannot unpack weft from $release/$tarball" "Check that gzip is installed, and that $directory has free space."
  chmod 755 "$work/weft"
}

check_program() {
  run_interruptibly "$work/weft" version || die "weft $version for $platform does not run on this machine: $(cat "$work/log")" \
    "If $directory is mounted with noexec, choose another directory with --dir. Otherwise, build weft from source."
  printed=$(head -n 1 "$work/log")
  [ "$printed" = "weft v$version" ] ||
    die "the program in $release/$tarball is not weft $version; it prints: $printed" "Use another source, or build weft from source."
}

# Installs the new binary with an atomic rename, so that a running weft is unaffected and no process sees a
# partial file.
replace_program() {
  [ -e "$directory/weft" ] && replaced=true || replaced=false
  # Ignore signals from here on, because their handler would wrongly report that nothing was installed.
  trap '' HUP INT QUIT PIPE TERM
  mv -f "$work/weft" "$directory/weft" || die "cannot replace $directory/weft" "Check the file's permissions, or choose another directory with --dir."
  created=''
  printf 'Installed weft %s as %s\n' "$version" "$directory/weft"
  ! $replaced || echo "A running weft keeps its previous version until you restart it."
}

report_path() {
  found=$(command -v weft) || found=''
  # shellcheck disable=SC3013  # dash, BusyBox ash and bash have -ef, and POSIX has had it since 2024
  if [ "$found" -ef "$directory/weft" ]; then return 0; fi
  case :$PATH: in
    *:"$directory":* | *:"$directory"/:*) printf '%s comes first on PATH.' "$found" ;;
    *) printf '%s is not on PATH.' "$directory" ;;
  esac
  # shellcheck disable=SC2016  # for the user's shell
  printf ' Add this line to the profile of your shell:\n  export PATH="%s:$PATH"\n' "$directory"
}

main ${1+"$@"}
}
