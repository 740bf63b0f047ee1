# shellcheck shell=bash
# Sets up mounts so that Nomad can run as root without changing the real machine.
# pages.py sources this file in the namespaces in which it tests a page.

# Unmount the cgroup file system, so that Nomad cannot modify the machine's cgroups.
! mountpoint -q /sys/fs/cgroup || umount -R /sys/fs/cgroup
mount -t tmpfs none /run
mount -t tmpfs none /var/lib
# Shorten TMPDIR. Nomad creates Unix sockets in deeply nested directories, and a socket path is limited to 107
# bytes.
mkdir /run/tmp
mount --bind "$TMPDIR" /run/tmp
TMPDIR=/run/tmp
