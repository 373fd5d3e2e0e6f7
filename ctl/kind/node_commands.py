"""Decides which commands of ``docker exec NODE`` do not have the effect that they would have on a real node.

Programs that only work on files behave as usual. Those that administer the node do not. To notice them in a shell
script too, the node's PATH begins with a directory of wrappers, which log each command line before they run it.
"""

import re
from collections.abc import Sequence
from pathlib import Path, PurePosixPath
from typing import NamedTuple

from knarr.storage.files import replace_file

WRAPPERS = PurePosixPath("/run/knarr-bin")
LOG_VARIABLE = "KNARR_COMMAND_LOG"
MISSING = (
    *("apt", "apt-get", "dpkg", "iscsiadm", "service", "systemd"),
    *("containerd", "crictl", "ctr", "kubeadm", "kubelet", "runc"),
)
"""Programs that are reported as not found on a node, because the host's copies cannot administer the node."""
_NETWORK = "affects only pods with hostNetwork, because the traffic of other pods does not pass through the node"
_FILTERS = ("iptables", "iptables-legacy", "iptables-nft", "iptables-restore")
LIMITED = {
    **dict.fromkeys(("ip", "tc", "nft", "route", "ipvsadm", *_FILTERS), _NETWORK),
    **dict.fromkeys(("mount", "umount"), "lasts only until 'docker exec' ends, so pods do not see its effect"),
    **dict.fromkeys(("pkill", "killall", "pgrep", "pidof", "nsenter"), "does not see the processes of the node"),
    **dict.fromkeys(("nohup", "setsid"), "starts a process that ends together with 'docker exec'"),
}
"""Maps programs that behave differently than on a real kind node to a description of the difference."""
HARMLESS = {
    "sysctl": "changes network settings only for pods with hostNetwork",
    "ethtool": "affects only pods with hostNetwork",
    "journalctl": "finds no logs on the node: use 'kind export logs'",
    "ps": "does not see the processes of the node",
}
_SAME_EFFECT = re.compile(
    r"(ip|tc|route)( -\S+)*( \w+)?( (s|sh|show|l|ls|list|get)( .*)?)?$|nft( -\S+)* list "
    r"|(iptables|ipvsadm).* (-[nv]*[LSCV]|--list|--version)"
    r"|mount$|mount --make-r?shared |sysctl(?!.* net[./]\S*=)"
)
"""Matches commands that need no warning, because they are read-only or behave as on a real kind node."""
WRAPPER = f"""\
#!/bin/sh
# Logs the command line for knarr, and runs the real program.
name=${{0##*/}}
printf '%s\\n' "$name $*" >>"${{{LOG_VARIABLE}:-/dev/null}}"
case $name in {" | ".join(MISSING)}) echo "$name: not found" >&2; exit 127 ;; esac
for directory in /usr/local/sbin /usr/local/bin /usr/sbin /usr/bin /sbin /bin; do
    [ -x "$directory/$name" ] && exec "$directory/$name" "$@"
done
echo "$name: not found" >&2
exit 127
"""


class Finding(NamedTuple):
    """A difference from a real kind node, and whether it is likely to break the user's script."""

    text: str
    is_breaking: bool


def classify(argv: Sequence[str]) -> Finding | None:
    """Describe how a command behaves differently than on a real kind node, or return None if it behaves the same."""
    program = PurePosixPath(argv[0]).name
    line = " ".join([program, *argv[1:]])
    if _SAME_EFFECT.match(line):
        return None
    if program in MISSING:
        where = "a shell on the node" if program in ("crictl", "ctr") else "the node"  # 'docker exec' runs these two
        return Finding(f"{where} has no {program}", is_breaking=True)
    if program in LIMITED:
        return Finding(f"'{line}' {LIMITED[program]}", is_breaking=True)
    if program in HARMLESS:
        return Finding(f"{program} {HARMLESS[program]}", is_breaking=False)
    return None


def install_wrappers(directory: Path) -> None:
    """Install the shell wrappers that log administrative commands run on a node. Raises OSError."""
    directory.mkdir(parents=True, exist_ok=True)
    for name in (*MISSING, *LIMITED, *HARMLESS):
        if not (directory / name).exists():
            replace_file(directory / name, WRAPPER, 0o755, durable=False, shared=True)
