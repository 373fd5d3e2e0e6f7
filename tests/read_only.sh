#!/bin/bash
# Usage, as root: tests/read_only.sh COMMAND...
#
# Runs a command that may delete the wrong files by mistake, such as tests/mutate.py. The command gets its own process
# IDs, network and empty temporary directories, and all other file systems are read-only.
set -euo pipefail

isolate() {
    ip link set lo up
    findmnt --list --noheadings --output TARGET | while read -r target; do
        if [[ $target != /proc ]] && mountpoint --quiet "$target"; then
            mount -o remount,bind,ro "$target"
        fi
    done
    for directory in /tmp /var/tmp /dev/shm /run; do
        mount -t tmpfs -o size=2g scratch "$directory"
    done
}

# The shell stays as process 1, so that orphans are reaped.
exec unshare --mount --net --ipc --pid --mount-proc --kill-child \
    bash -euo pipefail -c "$(declare -f isolate)"'; isolate; "$@"; exit' read_only "$@"
