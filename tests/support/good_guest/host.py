"""A host whose whole state can be recorded. The calling process has PID and cgroup namespaces of its own."""

import os
import shlex
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from knarr.linux import procfs
from support.rootless_host import PROJECT, USER, Computer

OVERLAID = ("/etc", "/home", "/mnt", "/opt", "/srv", "/tmp", "/usr", "/var")
"""These get an overlay, whose upper directory has every change that this host makes, and none of another test."""
PROBES = {
    "link": "ip -brief link | cut -d' ' -f1",
    "address": "ip -brief address | sed 's/ *fe80[^ ]*//'",
    "route": "ip -4 route show table all; ip -6 route show table main | grep -v ^fe80; ip rule",
    "firewall": "nft --stateless list ruleset",
    "setting": "cd /proc/sys/net; grep -rs . ipv4/conf ipv6/conf ipv4/ip_* ipv4/ping_group_range",
    "cgroup": "find /sys/fs/cgroup -type d",
    "file": "find /run /dev /dev/shm /watched/upper ~ -xdev ! -type d -printf '%p %m %U %s\\n'",
}
FIREWALL = "add table inet own; add chain inet own forward { type filter hook forward priority 0; policy drop; }"


class Host(Computer):
    """The home directory has the user's ``data``, with a disk mounted in it, and the state directories."""

    def __init__(self, is_root):
        super().__init__()
        self.is_root = is_root
        self.owner = 0 if is_root else USER

    def __enter__(self):
        super().__enter__()
        # This namespace has inherited the mounts of other tests, and loses them when those remove their directories.
        own = (str(self.directory), "/sys/", "/dev/pts", "/proc/")
        nested = {entry.target for entry in procfs.mounts(self.pid) if entry.target.count("/") > 1}
        self._foreign = {target for target in nested if not target.startswith(own)} - {"/dev/shm"}
        return self

    def _setup(self):
        watched = self.directory / "watched"
        lines = [super()._setup(), f"mkdir {watched}; mount -t tmpfs watched {watched}; cd {watched}"]
        lines.append("mkdir dev; mount -t tmpfs -o mode=755 dev dev; cp -ax /dev/. dev; mount -t tmpfs shm dev/shm")
        lines.append("mount -t devpts -o ptmxmode=666 pts dev/pts; mount -c --move dev /dev")
        # An overlay shows no mounts below it, and cannot hold the layers of containers.
        kept = sorted({self.directory, PROJECT, Path(sys.prefix), Path(sys.base_prefix)})
        for top in filter(os.path.isdir, OVERLAID):
            lines.append(f"mkdir -p upper{top} work{top} new{top}; chmod --reference={top} upper{top}")
            lines.append(f"mount -c -t overlay -o lowerdir={top},upperdir=upper{top},workdir=work{top} new new{top}")
            for path in (shlex.quote(str(path)) for path in kept if Path(top) in path.parents):
                lines.append(f"mount -c --bind {path} new{path}")
            lines.append(f"mount -c --move new{top} {top}")
        lines.append(f"mount -c --bind . {watched}; cd {self.home}")
        lines.append("mkdir -p data/disk data/plain/later data/free; mount -t tmpfs disk data/disk")
        lines.append(f"echo mine | tee data/disk/file >data/plain/file; chown -R {self.owner}:{self.owner} .")
        lines.append(f"nft '{FIREWALL}'; mount --make-rshared /")
        return "\n".join(lines)

    @property
    def as_user(self):
        words = [word for word in super().as_user if not (self.is_root and word.startswith(("setpriv", "--")))]
        directories = [f"KNARR_STATE_DIR={self.home}/state", f"KNARR_CLUSTERS_DIR={self.home}/clusters"]
        return [*words, *directories, "KNARR_WARM=no", "PYTHONDONTWRITEBYTECODE=1"]

    def sh(self, script, **options):
        print("$", script, options.get("input", ""), flush=True)
        return self.run("sh", "-ec", f"cd; {script}", **options).stdout.strip()

    def as_root(self, script, check=True):
        argv = ["nsenter", "-t", str(self.pid), "-n", "-m", "env", f"HOME={self.home}", "sh", "-c", script]
        return subprocess.run(argv, stdout=subprocess.PIPE, text=True, check=check).stdout

    def mounts(self):
        """Each has its ID, so one that was replaced or doubled differs."""
        found = [entry for entry in procfs.mounts(self.pid) if entry.target not in self._foreign]
        return {f"mount {entry.target} {entry.id} {entry.options[0]} shared={entry.is_shared}" for entry in found}

    def processes(self):
        """Their command lines, by pid."""
        found = {}
        for pid in procfs.pids():
            with suppress(OSError):
                if not procfs.Stat(pid).has_exited:
                    found[pid] = procfs.command(pid)
        return found

    def record(self):
        """One line for each fact."""
        facts = self.mounts() | {f"process {pid} {command}" for pid, command in self.processes().items()}
        for kind, probe in PROBES.items():
            output = self.as_root(probe.replace("/watched", f"{self.directory}/watched"), check=False)
            assert output, probe
            facts |= {f"{kind} {line.strip()}" for line in output.splitlines()}
        return facts
