"""Machines on a link, for tests of clusters that span several: ``with Machines(2) as (a, b): a.ctl("up")``.

They are those of ``ctl lab``, on a link that this computer is not on, so that tests may run at the same time.
"""

import os
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from ctl.lab.lab import NETWORKS, Lab
from ctl.lab.machine import Machine as Namespaces

NETWORK = NETWORKS[0]
TIMEOUT_S = 600.0 * int(os.environ.get("KNARR_TEST_PATIENCE", "1"))
"""How long a command may take."""


class Machine:
    """One machine. Its name is also that of its node."""

    def __init__(self, lab: Lab, here: Namespaces, outside: "Machine | None" = None) -> None:
        self._lab, self._here = lab, here
        self.outside = outside
        """The machine with the switch, which is in no cluster."""
        self.name, self.address, self.state_dir = here.name, here.address, here.state_dir

    @property
    def network(self) -> Path:
        """The file of its network namespace."""
        return Path(f"/proc/{self._here.process.pid}/ns/net")

    def run(self, *command: str, check: bool = True, timeout: float = TIMEOUT_S) -> "subprocess.CompletedProcess[str]":
        """Run a command there."""
        done = self._here.run(*command, timeout=timeout)
        assert done.returncode == 0 or not check, f"{self.name}: {' '.join(command)}\n{done.stdout}{done.stderr}"
        return done

    def start(self, *command: str) -> "subprocess.Popen[str]":
        """Start a command there, and do not wait for its end."""
        return self._here.start(*command)

    def ctl(self, *words: str) -> str:
        """The output of a ``ctl`` command. It must succeed."""
        return self.run("ctl", *words).stdout

    def refused(self, *words: str) -> str:
        """The error of a ``ctl`` command that must fail."""
        done = self.run("ctl", *words, check=False)
        assert done.returncode != 0, done.stdout
        return done.stderr

    def cut(self, *others: "Machine", one_way: bool = False) -> None:
        """Lose all packets between this machine and ``others``; nobody is told. ``one_way``: only those it sends."""
        self._lab.cut(self.name, *(other.name for other in others), one_way=one_way)

    def heal(self) -> None:
        """Mend every cut of the link."""
        self._lab.heal()

    def kill(self) -> None:
        """Pull the plug: every process ends at once, and nobody is told."""
        self._lab.kill(self.name)

    def revive(self) -> None:
        """Start it again, with its files. Its cluster is not started."""
        self._lab.revive(self.name)
        self._here = self._lab.machines()[self.name]
        self.address = self._here.address

    def move(self, host: int) -> None:
        """Take its address away, and give it another one of the link, as DHCP does."""
        self.address = f"{NETWORK}.{host}"
        self.run("sh", "-ec", f"ip address flush dev eth0; ip address add {self.address}/24 dev eth0")
        self.run("ip", "route", "add", "default", "via", self._lab.switch.address, check=False)

    def add_card(self) -> None:
        """Give it a second card with the default route, as Vagrant does: all have one address there, and no link."""
        card = "ip link add nat0 up type veth peer name nat1; ip link set nat1 up; ip address add 10.0.2.15/24 dev nat0"
        self.run("sh", "-ec", f"{card}; ip route replace default via 10.0.2.2")


class Machines:
    """``count`` machines named a, b, c..., on one link. Leaving the block ends them and removes their files."""

    def __init__(self, count: int) -> None:
        self._count = count
        self._stack = ExitStack()

    def __enter__(self) -> list[Machine]:
        lab = Lab(Path(tempfile.mkdtemp(prefix="km", dir="/tmp")), is_linked=False, tells=False)
        self._stack.callback(lab.remove)
        try:
            lab.start(self._count)
            outside = Machine(lab, lab.switch)
            return [Machine(lab, each, outside) for each in lab.machines().values()]
        except BaseException:
            self._stack.close()
            raise

    def __exit__(self, *_: object) -> None:
        self._stack.close()


def has_wireguard() -> bool:
    """Whether this machine's kernel makes such devices."""
    words = ("unshare", "--net", "ip", "link", "add", "probe", "type", "wireguard")
    return os.geteuid() == 0 and subprocess.run(words, capture_output=True).returncode == 0


def wait_for(check: Callable[[], bool], seconds: float = 60) -> None:
    """Return when ``check`` is true."""
    end = time.monotonic() + seconds
    while not check():
        assert time.monotonic() < end, "it does not happen"
        time.sleep(0.5)
