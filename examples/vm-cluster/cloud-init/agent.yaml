#cloud-config
# User data for a machine that installs weft and joins the cluster at its first boot.
# Replace TOKEN with the output of `weft join-token create -node=NAME`, and set the package's URL and SHA256.
write_files:
  - path: /root/join-token
    permissions: "0600"
    content: TOKEN
runcmd:
  - set -e
  - curl -fsS --retry 30 --retry-connrefused -o /var/tmp/weft.deb http://10.0.0.11:8000/weft.deb
  - echo "SHA256  /var/tmp/weft.deb" | sha256sum -c
  # At the first boot, unattended upgrades may hold the lock of dpkg.
  - apt-get install -y -o DPkg::Lock::Timeout=600 /var/tmp/weft.deb
  - weft setup -join-token-file=/root/join-token
  - rm /root/join-token
