"""Runs the steps of a history as commands on a real cluster.

To keep a history cheap, the state is read by a client in this process, and the volumes are read from the disk.
"""

import json
import os
import pty
import re
import signal
import subprocess
from contextlib import ExitStack, suppress
from pathlib import Path

from e2e.test_dev import TIMEOUT_S, Directory, Host

from knarr.control.api.kinds import by_name
from knarr.control.api.meta import is_deleting
from knarr.control.client import Client, errors
from knarr.control.client.config import read_target
from knarr.ctl.dev.project.documents import Key
from knarr.linux import netns
from knarr.protos.k8s.core_v1_pb2 import PersistentVolume, Pod
from knarr.rpc.blocking_client import run_blocking
from support.dev_histories.model import KINDS, Data, State
from support.dev_histories.projects import IMAGE, INITIALIZE, Project, manifest
from support.waiting import until


class Loop:
    """A running ``ctl dev``, whose user presses Enter at each question."""

    def __init__(self, host: Host, directory: Path, arguments: list[str]) -> None:
        self._master, slave = pty.openpty()
        os.set_blocking(self._master, False)
        argv = [*host.as_user, "env", "--default-signal=INT", f"--chdir={directory}", "TERM=dumb", "ctl", "dev"]
        self.process = subprocess.Popen([*argv, *arguments], stdin=slave, stdout=slave, stderr=slave)
        os.close(slave)
        self.output = ""
        self.lacks_objects = False

    def read(self) -> str:
        with suppress(OSError):
            while chunk := os.read(self._master, 65536).decode(errors="replace"):
                print(chunk, end="")
                self.output += chunk
                self.lacks_objects |= "needs it" in self.output
                if self.output.endswith("(Enter generates one): "):
                    os.write(self._master, b"\n")
        return self.output

    def close(self) -> None:
        self.process.send_signal(signal.SIGINT)
        try:
            until(lambda: self.read() is not None and self.process.poll() is not None, "the exit", TIMEOUT_S)
            assert "Traceback" not in self.read()
        finally:
            self.process.kill()
            self.process.wait()
            os.close(self._master)


class RealDriver(ExitStack):
    """The names of a history begin with ``prefix``. Its objects are deleted at the end of the block."""

    formats = ("manifests", "kustomize", "chart", "engine")

    def __init__(self, host: Host, prefix: str) -> None:
        super().__init__()
        host.prepare("ctl up")
        host.prepare(f"ctl image from-host sh sleep --tag {IMAGE}")
        self.prefix = prefix
        self.root = host.home / prefix
        self._host = host
        self._state_dir = host.directory / "s" if host.is_root else host.home / ".local/share/knarr"
        self._loops: dict[int, Loop] = {}
        self._earlier_containers = self._containers()
        self.callback(self._clean_up)
        # Otherwise an early undo could revert the last command of the previous history.
        host.ctl("create", "configmap", f"{prefix}start")

    def observe(self) -> State:
        return until(self._read_state, "the controllers to finish", TIMEOUT_S, retry_on=errors.Unavailable)

    def write(self, project: Project, name: str, text: str) -> None:
        if loop := self._loops.get(project.number):
            loop.read()
            loop.output = ""
        Directory(self._host, project.path).save(name, text)

    def is_running(self, project: Project) -> bool:
        return project.number in self._loops and self._loops[project.number].process.poll() is None

    def start(self, project: Project, take_over: Path | None) -> str:
        arguments = ["-n", project.namespace, *project.flags, *(["--take-over", str(take_over)] if take_over else [])]
        loop = self._loops[project.number] = Loop(self._host, project.path, arguments)
        until(lambda: "Watching for" in loop.read() or not self.is_running(project), "the start", TIMEOUT_S)
        return self.wait_for_save(project)

    def wait_for_save(self, project: Project) -> str:
        loop = self._loops[project.number]

        def is_done() -> bool:
            output = loop.read()
            if not self.is_running(project) or "\nWaiting for a change" in output:
                return True
            if project.format == "chart" and not re.search(r"Helm release \w+ (installed|upgraded)", output):
                return False
            if "missing" in project.dockerfile:
                return True
            if " is ready" not in output and not loop.lacks_objects:
                return False  # this avoids reading the state too early
            state = self.observe()
            if state.can_run(project):
                return bool(state.volume_of(project)) and " is ready" in output
            return project.version in str(state.objects)

        until(is_done, "the deployment", TIMEOUT_S)
        return loop.read()

    def stop(self, project: Project) -> None:
        if loop := self._loops.pop(project.number, None):
            loop.close()

    def down(self, project: Project, with_volumes: bool) -> str:
        return self._sh(f"ctl dev -n {project.namespace} --down {'--volumes' * with_volumes}", project.path)

    def reset(self, project: Project) -> str:
        return self._sh(f"ctl dev -n {project.namespace} --reset {project.name} --yes", project.path)

    def undo(self) -> str:
        return self._sh("ctl undo --yes", self.root)

    def restart(self) -> None:
        self._host.ctl("down")
        self._host.ctl("up")

    def create(self, documents: list[dict], namespace: str) -> None:
        if Key("Namespace", "", namespace) not in self.observe().objects:
            documents = [manifest("Namespace", namespace), *documents]
        self._host.run("ctl", "create", "-f", "-", input="\n---\n".join(map(json.dumps, documents)))
        if documents[-1]["metadata"]["name"] == "notes":
            until(lambda: Key("PersistentVolumeClaim", namespace, "notes") in self.observe().data, "data", TIMEOUT_S)

    def create_volume(self, name: str) -> None:
        self._host.ctl("container", "run", "--rm", "--network=none", f"-v={name}:/data", IMAGE, "sh", "-c", INITIALIZE)

    def _sh(self, command: str, directory: Path) -> str:
        output = Directory(self._host, directory).sh(f"{command} || echo error: it has failed")
        print(output)
        assert "Traceback" not in output
        return output

    def _containers(self) -> set[str]:
        return {path.name for path in self._state_dir.glob("containers/" + "[0-9a-f]" * 64)}

    def _list(self) -> list:
        target = read_target(self._state_dir / "config", None)
        kinds = [*(by_name(kind).message for kind in KINDS), Pod, PersistentVolume]
        with netns.opened(f"/proc/{self._host.pid}/ns/net") as network, netns.entered(network):
            client = Client(target.server, target.tls, blocking=True)
            try:
                return [obj for kind in kinds for obj in run_blocking(client.list(kind)).items]
            finally:
                run_blocking(client.aclose())

    def _read_state(self) -> State | None:
        """Return None while an object is being deleted, or a StatefulSet has no claim yet."""
        state = State()
        listed = self._list()
        volumes = {obj.metadata.name: obj.spec for obj in listed if isinstance(obj, PersistentVolume)}
        for obj in listed:
            if not (obj.metadata.namespace or obj.metadata.name).startswith(self.prefix):
                continue
            if is_deleting(obj):
                return None
            if isinstance(obj, Pod):
                continue
            key = state.add(obj)
            if key.kind == "PersistentVolumeClaim" and obj.spec.volumeName in volumes:
                _read_data(state, key, Path(volumes[obj.spec.volumeName].persistentVolumeSource.local.path))
        for kind, namespace, name in state.objects:
            if kind == "StatefulSet" and ("PersistentVolumeClaim", namespace, f"data-{name}-0") not in state.objects:
                return None
        state.objects |= {Key("Container", "", name): True for name in self._containers() - self._earlier_containers}
        for path in self._state_dir.glob(f"volumes/[a-z]*-{self.prefix}*/_data"):
            key = Key("Volume", "", path.parent.name)
            state.objects[key] = path.stat().st_ino
            _read_data(state, key, path)
        return state

    def _clean_up(self) -> None:
        with ExitStack() as stack:
            for loop in self._loops.values():
                stack.callback(loop.close)
        self._host.ctl("delete", "ns", f"{self.prefix}a", f"{self.prefix}b", "--ignore-not-found", "--wait=false")
        if containers := self._containers() - self._earlier_containers:
            self._host.ctl("container", "rm", "--force", *containers)
            self._host.ctl("container", "network", "prune", "--force")


def _read_data(state: State, key: Key, directory: Path) -> None:
    with suppress(FileNotFoundError):
        version = (directory / "version").read_text().strip()  # it is written last
        secret, _, password = (directory / "login").read_text().strip().partition("=")
        state.data[key] = Data(secret, password, version)
