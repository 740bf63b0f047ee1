#!/usr/bin/env bash
# Downloads nftables and its libraries for an architecture, and unpacks the packages into a folder for collect.sh.
#   deploy/image/unpack-nftables.sh amd64|arm64 OUT
# apt uses this machine's sources and verifies the signatures, but keeps its state in a temporary folder. Root is not needed.
# APT_SOURCES=FILE replaces the sources with a file in the format of sources.list.
set -euo pipefail
[ $# = 2 ] || { echo "usage: deploy/image/unpack-nftables.sh amd64|arm64 OUT" >&2; exit 2; }
architecture=$1 out=$2

# Ubuntu serves arm64 from another archive than amd64. The package python-apt-common records the addresses of both archives.
print_ubuntu_sources() {
  local template=/usr/share/python-apt/templates/Ubuntu.info codename address suite
  codename=$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)
  address=$(grep -m1 "^BaseURI-$architecture: " $template || grep -m1 '^BaseURI: ' $template) ||
    { echo "error: install python-apt-common, or set APT_SOURCES to sources that have $architecture" >&2; return 1; }
  for suite in "$codename"{,-updates,-security}; do
    echo "deb [signed-by=/usr/share/keyrings/ubuntu-archive-keyring.gpg] ${address#* } $suite main"
  done
}

state=$(mktemp -d)
trap 'rm -rf "$state"' EXIT
mkdir -p "$out" "$state"/{lists/partial,archives/partial,no-sources}
# With an empty status file, apt treats no package as installed, and downloads all dependencies.
touch "$state/status"
# Disable this machine's apt hooks, which would refresh the system's caches.
printf '#clear APT::Update::%s;\n' Pre-Invoke Post-Invoke Post-Invoke-Success >"$state/apt.conf"
apt=(apt-get -qq -c "$state/apt.conf" -o Dir::State="$state" -o Dir::State::status="$state/status" -o Dir::Cache="$state"
  -o APT::Architecture="$architecture" -o APT::Architectures="$architecture" -o APT::Sandbox::User=root)

sources=${APT_SOURCES:+$(realpath -e "$APT_SOURCES")}
if [[ -z $sources && $architecture != "$(dpkg --print-architecture)" ]] && grep -qx ID=ubuntu /etc/os-release; then
  sources=$state/sources.list
  print_ubuntu_sources >"$sources"
fi
[ -z "$sources" ] || apt+=(-o Dir::Etc::SourceList="$sources" -o Dir::Etc::SourceParts="$state/no-sources")

# An unrelated source may lack this architecture, so only a failed download is an error.
"${apt[@]}" update || true
"${apt[@]}" install --download-only --yes --no-install-recommends nftables ||
  { echo "error: apt cannot download nftables for $architecture; set APT_SOURCES to sources that have this package" >&2; exit 1; }
for package in "$state"/archives/*.deb; do dpkg-deb --extract "$package" "$out"; done
