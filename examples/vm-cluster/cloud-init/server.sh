#!/usr/bin/env bash
# Prints cloud-init user data for a server, with its settings from `weft init` and the URL of the package.
#   (umask 077; ./server.sh ../cluster/s2 weft.deb http://10.0.0.1:8000/weft.deb >s2.yaml)
# The output contains the server's keys: use it only if you trust your cloud provider with them.
set -euo pipefail
[ $# = 3 ] && [ -f "$1/weft.hcl" ] && [ -f "$2" ] || { sed -n '2,4s/^# //p' "$0" >&2; exit 2; }
echo '#cloud-config'
echo 'write_files:'
for file in "$1"/*; do
  # The first server's folder also contains the other servers' folders, and keys that no server needs: the CA's and yours.
  [ -f "$file" ] && [[ $file != *-ca-key.pem && $file != *-cli-* ]] || continue
  printf '  - { path: /root/weft-server/%s, permissions: "0600", encoding: b64, content: %s }\n' \
    "$(basename "$file")" "$(base64 -w0 "$file")"
done
cat <<END
runcmd:
  - set -e
  - curl -fsS --retry 30 --retry-connrefused -o /var/tmp/weft.deb $3
  - echo "$(sha256sum <"$2" | cut -d' ' -f1)  /var/tmp/weft.deb" | sha256sum -c
  # At the first boot, unattended upgrades may hold the lock of dpkg.
  - apt-get install -y -o DPkg::Lock::Timeout=600 /var/tmp/weft.deb
  - weft setup /root/weft-server
  - rm -r /root/weft-server
END
