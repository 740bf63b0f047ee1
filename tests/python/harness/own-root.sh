#!/usr/bin/env bash
# Runs a command with a tmpfs as its root file system, in which all of the machine's files have their usual paths.
#   unshare --mount --pid --fork own-root.sh COMMAND [ARGUMENT...]
# An agent warns if the root file system is almost full, so a test that expects no findings cannot use the disk of
# the machine as its root.
set -euo pipefail
shopt -s dotglob

# Refuse to run from an ordinary shell, where pivot_root would replace the root of the whole machine.
[ $$ = 1 ] || { echo "error: run $0 with unshare --mount --pid --fork" >&2; exit 2; }

directory=$PWD
root=$(mktemp -d)
# An unbindable mount is not copied into itself when its parent directory is bound.
mount -t tmpfs -o mode=755 --make-unbindable tmpfs "$root"
for entry in /*; do
  if [ -L "$entry" ]; then
    cp -P "$entry" "$root"
  else
    if [ -d "$entry" ]; then mkdir "$root$entry"; else touch "$root$entry"; fi
    mount --rbind "$entry" "$root$entry"
  fi
done
mount --make-private "$root"
cd "$root"
PATH=$PATH:/usr/sbin:/sbin pivot_root . .
umount --lazy .
rmdir "$root"
cd "$directory"
exec "$@"
