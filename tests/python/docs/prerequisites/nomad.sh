# shellcheck shell=bash
# A host on which Nomad can run as root without changing the real machine.
# pages.py sources this file in the namespaces of a page.

# Without cgroups, Nomad leaves those of the machine alone.
! mountpoint -q /sys/fs/cgroup || umount -R /sys/fs/cgroup
mount -t tmpfs none /run
mount -t tmpfs none /var/lib
# Nomad creates Unix sockets deep in its directories, and the path of a socket is limited to 107 bytes.
mkdir /run/tmp
mount --bind "$TMPDIR" /run/tmp
TMPDIR=/run/tmp
