#cloud-config
# User data for a machine that installs weft and joins the cluster at its first boot.
# Replace TOKEN with the output of `weft join-token create -node=NAME`, and set the package's URL and SHA256.
write_files:
  - path: /etc/weft.d/join.hcl
    permissions: "0600"
    content: |
      join_token = "TOKEN"
runcmd:
  - set -e
  - curl -fsS --retry 30 --retry-connrefused -o /var/tmp/weft.deb http://10.0.0.11:8000/weft.deb
  - echo "SHA256  /var/tmp/weft.deb" | sha256sum -c
  # At the first boot, unattended upgrades may hold the lock of dpkg.
  - apt-get install -y -o DPkg::Lock::Timeout=600 /var/tmp/weft.deb
  - test -e /etc/weft.d/sealing.key || (umask 077; weft keygen >/etc/weft.d/sealing.key)
  - echo 'sealing_key_file = "/etc/weft.d/sealing.key"' >/etc/weft.d/sealing.hcl
  - install -D -m 644 /usr/share/weft/dns/systemd-resolved.conf /etc/systemd/resolved.conf.d/weft.conf
  - systemctl try-restart systemd-resolved || true
  - systemctl enable --now weft
