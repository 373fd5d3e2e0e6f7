"""Runs a container with some options on one engine, and collects the facts about it."""

import io
import json
import re
import shutil
import subprocess
import tarfile
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import docker

from support.run_options.facts import Facts, inspect_facts, probe_facts
from support.waiting import TIMEOUT_FACTOR, until

IMAGE = "probe"
IMAGE_FILES = {
    "probe.sh": Path(__file__).with_name("probe.sh").read_text(),
    "etc/passwd": "root:x:0:0::/root:/bin/sh\napp:x:7:8::/home/app:/bin/sh\n",
    "etc/group": "root:x:0:\nstaff:x:8:\nextra:x:9:app\nwheel:x:10:root\n",
    "srv/inner/seed": "",
}
IMAGE_DIRECTORIES = {"srv": (0o775, 7), "srv/inner": (0o755, 0), "run": (0o755, 0), "tmp": (0o1777, 0)}
"""The mode and the owner of each."""
IMAGE_SETTINGS = ["ENV FROM_IMAGE=1", "LABEL from.image=1", "EXPOSE 90"]
SECCOMP = {"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{"names": ["acct"], "action": "SCMP_ACT_ERRNO"}]}
NAMESPACES = ("net", "ipc", "uts", "pid", "cgroup", "user")


@dataclass
class Outcome:
    """The effect of ``docker run``. Without a running container, the only fact is the exit code."""

    facts: Facts
    messages: str

    @property
    def has_run(self) -> bool:
        return "exit code" not in self.facts


def image_archive(busybox: bytes) -> bytes:
    """The files of the image, from an archive of a root with busybox."""
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar, tarfile.open(fileobj=io.BytesIO(busybox)) as source:
        for member in source:
            if member.name.startswith(("bin", "sbin", "lib", "usr")):
                tar.addfile(member, source.extractfile(member) if member.isfile() else None)
        for name, (mode, owner) in {"etc": (0o755, 0), **IMAGE_DIRECTORIES}.items():
            member = tarfile.TarInfo(name)
            member.type = tarfile.DIRTYPE
            member.mode = mode
            member.uid = owner
            tar.addfile(member)
        for name, text in IMAGE_FILES.items():
            member = tarfile.TarInfo(name)
            member.size = len(text)
            tar.addfile(member, io.BytesIO(text.encode()))
    return archive.getvalue()


class Runner:
    """An engine at ``host``, in the namespaces of ``host_pid``. Its containers may use ``files`` and ``cgroup``."""

    def __init__(self, host: str, host_pid: int, files: Path, cgroup: str) -> None:
        self._host = host
        self._host_pid = host_pid
        self._files = files
        self._cgroup = cgroup
        self._api = docker.APIClient(host, version="1.45", timeout=90 * TIMEOUT_FACTOR)
        self._api.trust_env = False  # looking for proxies is most of the cost of a request
        self._others: dict[str, dict] = {}

    def close(self) -> None:
        self._api.close()

    def set_up(self, image: bytes) -> None:
        """Create the image, and everything that the options refer to."""
        (self._files / "directory" / "inner").mkdir(parents=True)
        (self._files / "file").write_text("nameserver 192.0.2.1\n")
        (self._files / "seccomp.json").write_text(json.dumps(SECCOMP))
        self._api.import_image_from_data(image, repository=IMAGE, changes=IMAGE_SETTINGS)
        pool = docker.types.IPAMPool(subnet="10.77.0.0/24")
        self._api.create_network("custom", ipam=docker.types.IPAMConfig(pool_configs=[pool]))
        donor = [
            "--network=custom",
            "--ipc=shareable",
            "--volume=shared:/srv",
            f"--volume={self._files}/directory:/mnt",
        ]
        for name, options in (("donor", donor), ("neighbor", ["--env=GREETING=hello"])):
            command = self._command([f"--name={name}", "--detach", *options], "sleep", "86400")
            subprocess.run(command, check=True, capture_output=True)
            self._others[name] = self._api.inspect_container(name)

    def run(self, options: list[str]) -> Outcome:
        """Run the probe with these options, and remove what that has created."""
        words = [word.replace("$FILES", str(self._files)).replace("$CGROUP", self._cgroup) for word in options]
        command = self._command(words, "sh", "/probe.sh")
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        with subprocess.Popen(command, text=True, **pipes) as client:
            try:
                lines = []
                for line in client.stdout:
                    lines.append(line.rstrip("\n"))
                    if line == "end:\n":
                        break
                facts = self._observe(lines) if "end:" in lines else {"exit code": client.wait()}
            finally:
                client.kill()
                self._clear()
            return Outcome(facts, client.stderr.read())

    def _command(self, options: list[str], *program: str) -> list[str]:
        return ["docker", f"--host={self._host}", "run", "--pull=never", *options, IMAGE, *program]

    def _new_containers(self) -> list[str]:
        known = {other["Id"] for other in self._others.values()}
        return [row["Id"] for row in self._api.containers(all=True) if row["Id"] not in known]

    def _observe(self, lines: list[str]) -> Facts:
        (id,) = self._new_containers()
        until(lambda: self._api.inspect_container(id)["State"]["Running"])
        inspected = self._api.inspect_container(id)
        pid = inspected["State"]["Pid"]
        names = {str(self._files): "$FILES", self._cgroup: "$CGROUP", **self._names(inspected)}
        return {
            **inspect_facts(inspected, names),
            **probe_facts(lines, names),
            **{f"namespace {kind}": self._namespace_owner(pid, kind) for kind in NAMESPACES},
            **self._network_rules(pid),
        }

    def _names(self, inspected: dict) -> dict[str, str]:
        """The values that an engine chooses, each with a name that is the same for both engines."""
        names = {}
        for owner, container in {**self._others, "self": inspected}.items():
            names[container["Id"]] = names[container["Id"][:12]] = f"${owner}"
            for network, endpoint in container["NetworkSettings"]["Networks"].items():
                if network == "bridge":
                    names[endpoint["IPAddress"]] = f"${owner}-address"
                    names[endpoint["Gateway"]] = "$gateway"
        if "_" in inspected["Name"] and "." not in inspected["Name"]:
            names[inspected["Name"][1:]] = "$name"
        names.pop("", None)
        return names

    def _namespace_owner(self, pid: int, kind: str) -> str:
        pids = {"host": self._host_pid, "donor": self._others["donor"]["State"]["Pid"], "self": pid}
        namespaces = {owner: Path(f"/proc/{number}/ns/{kind}").readlink() for owner, number in pids.items()}
        return next(owner for owner, namespace in namespaces.items() if namespace == namespaces["self"])

    def _network_rules(self, pid: int) -> Facts:
        """The rules in the container's network, without the ports of the DNS server, which the kernel chooses."""
        if self._namespace_owner(pid, "net") == "host":
            return {}
        command = ["nsenter", f"--target={pid}", "--net", "iptables-save"]
        lines = subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()
        return {"rules": sorted(re.sub(r"\b\d{4,5}\b", "$port", line) for line in lines if line.startswith("-A"))}

    def _clear(self) -> None:
        for id in self._new_containers():
            with suppress(docker.errors.APIError):  # with --rm, it is removing itself
                self._api.remove_container(id, force=True, v=True)
        until(lambda: not self._new_containers())
        for volume in self._api.volumes()["Volumes"]:
            if volume["Name"] != "shared":
                self._api.remove_volume(volume["Name"])
        # Mount points remain in the directories that were mounted.
        shared = self._api.inspect_volume("shared")["Mountpoint"]
        for directory in (self._files / "directory", Path(shared)):
            for path in directory.iterdir():
                if path.name != "inner":
                    _remove(path)
        _remove(self._files / "missing")


def _remove(path: Path) -> None:
    if path.is_dir():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)
