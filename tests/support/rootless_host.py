"""A host with an unprivileged user, for tests of rootless clusters: ``with Computer() as c: c.ctl("up")``.

The host is a mount and a network namespace. Its default route leads to ``world``, another network namespace.
"""

import os
import shlex
import shutil
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Self

USER = 4321
ADDRESS, ROUTER, FAR = "198.51.100.2", "198.51.100.1", "203.0.113.7"
"""The host's address, and two addresses in the ``world`` namespace."""
PROJECT = Path(__file__).parents[2]


class Computer:
    """``programs``: which of pasta and slirp4netns are available. ``has_ids``: whether /etc/subuid grants IDs."""

    def __init__(self, programs: tuple[str, ...] = (), has_ids: bool = True, isolation: str = "") -> None:
        self.isolation = isolation
        self._programs = programs
        self._has_ids = has_ids
        self._stack = ExitStack()

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            self._stack = stack
            self.directory = Path(tempfile.mkdtemp(prefix="knarr-user-"))
            stack.callback(shutil.rmtree, self.directory)
            self.directory.chmod(0o755)
            self.home = self.directory / "home"
            self.home.mkdir()
            os.chown(self.home, USER, USER)
            self.world = self.hold(["unshare", "--net"], "ip link set lo up")
            self.pid = self.hold(["unshare", "--net", "--mount"], self._setup())
            far = f"ip address add {ROUTER}/24 dev lan; ip address add {FAR} dev lo; ip link set lan up"
            subprocess.run(["nsenter", "-t", str(self.world), "-n", "sh", "-ec", far], check=True)
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def hold(self, prefix: list[str], script: str = "true") -> int:
        """Run a script with the command ``prefix``, and return the pid of a process that keeps its namespaces alive."""
        argv = [*prefix, "sh", "-ec", f"{script}\necho; exec cat"]
        # Ctrl-C must not reach it, because the cleanup needs the namespaces.
        keeper = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, process_group=0)
        self._stack.enter_context(keeper)
        assert keeper.stdout.readline(), script
        return keeper.pid

    def _setup(self) -> str:
        etc = self.directory / "etc"
        etc.mkdir()
        ids = "ada:300000:262144\n" if self._has_ids else ""
        files = {"subuid": ids, "subgid": ids, "resolv.conf": "nameserver 127.0.0.53\n"}
        files["passwd"] = f"root:x:0:0::/root:/bin/sh\nada:x:{USER}:{USER}::{self.home}:/bin/sh\n"
        for name, text in files.items():
            (etc / name).write_text(text)
        hidden = [shutil.which(name) for name in ("pasta", "slirp4netns") if name not in self._programs]
        return "\n".join(
            [
                f"ip link set lo up; ip link add eth0 type veth peer lan netns {self.world}; ip link set eth0 up",
                f"ip address add {ADDRESS}/24 dev eth0; ip route add default via {ROUTER}",
                f"mount -t overlay -o lowerdir={etc}:/etc etc /etc",
                "mount -t tmpfs run /run",
                "mkdir /run/mqueue; mount -t mqueue mqueue /run/mqueue",  # systemd and Docker mount this too
                "mount -t tmpfs dev /dev/net; mknod -m 666 /dev/net/tun c 10 200" if self._programs else "",
                *(f"mount --bind /etc/subuid {path}" for path in hidden if path),  # it is not executable
                *self._passages(),
            ]
        )

    def _passages(self) -> list[str]:
        """Return the commands that give the user access to Python and the project, which may be in root's home."""
        needed = {Path(prefix).resolve() for prefix in (sys.base_prefix, sys.prefix, PROJECT)}
        commands = []
        for closed in {parent for path in needed for parent in path.parents if not parent.stat().st_mode & 0o001}:
            staging = shlex.quote(tempfile.mkdtemp(dir=self.directory))
            commands.append(f"mount -t tmpfs -o mode=755 open {staging}")
            for path in sorted(candidate for candidate in needed if closed in candidate.parents):
                target = f"{staging}/{shlex.quote(str(path.relative_to(closed)))}"
                commands.append(f"mkdir -p {target}; mount --bind {shlex.quote(str(path))} {target}")
            commands.append(f"mount --move {staging} {shlex.quote(str(closed))}")
        return commands

    @property
    def as_user(self) -> list[str]:
        """The command prefix that runs a program as the user."""
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        ids = ["setpriv", f"--reuid={USER}", f"--regid={USER}", "--clear-groups"]
        variables = [f"HOME={self.home}", f"PATH={path}"]
        if self.isolation:
            variables.append(f"KNARR_ISOLATION={self.isolation}")
        return ["nsenter", "-t", str(self.pid), "-n", "-m", *ids, "env", "-i", *variables]

    def run(self, *command: str, check: bool = True, **more: Any) -> subprocess.CompletedProcess[str]:
        """Run a command as the user."""
        result = subprocess.run([*self.as_user, *command], capture_output=True, text=True, check=False, **more)
        assert result.returncode == 0 or not check, f"{shlex.join(command)}\n{result.stdout}{result.stderr}"
        return result

    def ctl(self, *words: str) -> str:
        """The output of a ``ctl`` command. It must succeed."""
        return self.run("ctl", *words).stdout

    def restarted_components(self) -> list[str]:
        """The rows of ``ctl status`` for the components that have exited at least once, even if they run again."""
        header, *rows = self.run("ctl", "status", check=False).stdout.partition("\n\n")[0].splitlines()
        return [row for row in rows if row[header.index("RESTARTS") :].strip() not in ("0", "-")]


class RootComputer(Computer):
    """A host on which root runs the commands, with a state directory in the same place as the user's."""

    def __enter__(self) -> Self:
        os.chown(super().__enter__().home, 0, 0)
        return self

    @property
    def as_user(self) -> list[str]:
        words = [word for word in super().as_user if not word.startswith(("--reuid", "--regid"))]
        return [*words, f"KNARR_STATE_DIR={self.home}/.local/share/knarr"]
