"""Machines on a link, for tests of clusters that span several: ``with Machines(2) as (a, b): a.ctl("up")``.

They are ``ctl lab`` machines, on a link that the host is not connected to, so that tests can run concurrently.
"""

import os
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path

from knarr.ctl.lab.lab import NETWORKS, Lab
from knarr.ctl.lab.machine import Machine as Namespaces
from knarr.ctl.lib.directories import remove_tree
from support.waiting import until

NETWORK = NETWORKS[0]
TIMEOUT_S = 600.0 * int(os.environ.get("KNARR_TEST_PATIENCE", "1"))
"""How long a command may take."""


class Machine:
    """One machine. Its name is also that of its node."""

    def __init__(self, lab: Lab, here: Namespaces, outside: Machine | None = None) -> None:
        self._lab = lab
        self._here = here
        self.outside = outside
        """The machine with the switch, which is not part of any cluster."""
        self.name = here.name
        self.address = here.address
        self.state_dir = here.state_dir

    @property
    def network(self) -> Path:
        """The file of its network namespace."""
        return Path(f"/proc/{self._here.process.pid}/ns/net")

    def run(self, *command: str, check: bool = True, timeout: float = TIMEOUT_S) -> subprocess.CompletedProcess[str]:
        """Run a command on the machine."""
        result = self._here.run(*command, timeout=timeout)
        assert result.returncode == 0 or not check, f"{self.name}: {' '.join(command)}\n{result.stdout}{result.stderr}"
        return result

    def start(self, *command: str) -> subprocess.Popen[str]:
        """Start a command on the machine, without waiting for it to exit."""
        return self._here.start(*command)

    def ctl(self, *words: str) -> str:
        """The output of a ``ctl`` command. It must succeed."""
        return self.run("ctl", *words).stdout

    def refused(self, *words: str) -> str:
        """The error of a ``ctl`` command that must fail."""
        result = self.run("ctl", *words, check=False)
        assert result.returncode != 0, result.stdout
        return result.stderr

    def wait_for_status(self, text: str, is_healthy: bool = False) -> str:
        """Wait until ``ctl status`` prints ``text``, and return its output. With ``is_healthy``, it must also succeed.

        The command omits what a busy server does not report within seconds, and shows an election as "no leader".
        """

        def status() -> str:
            result = self.run("ctl", "status", check=False)
            assert text in result.stdout and not (is_healthy and result.returncode), result.stdout + result.stderr
            return result.stdout

        return str(until(status, f"{text!r} in the status of {self.name}", retry_on=AssertionError))

    def cut(self, *others: Machine, one_way: bool = False) -> None:
        """Silently drop all packets between this machine and ``others``; with ``one_way``, only outgoing ones."""
        self._lab.cut(self.name, *(other.name for other in others), one_way=one_way)

    def heal(self) -> None:
        """Undo every cut of the link."""
        self._lab.heal()

    def kill(self) -> None:
        """Simulate a power failure: every process dies at once, without notifying other machines."""
        self._lab.kill(self.name)

    def revive(self) -> None:
        """Restart the machine with its files. Its cluster is not started."""
        self._lab.revive(self.name)
        self._here = self._lab.machines()[self.name]
        self.address = self._here.address

    def move(self, host: int) -> None:
        """Replace the machine's address with another one on the link, as DHCP may do."""
        self.address = f"{NETWORK}.{host}"
        self.run("sh", "-ec", f"ip address flush dev eth0; ip address add {self.address}/24 dev eth0")
        self.run("ip", "route", "add", "default", "via", self._lab.switch.address, check=False)

    def add_card(self) -> None:
        """Add an unconnected interface with the default route and the same address on all machines, as in Vagrant."""
        card = "ip link add nat0 up type veth peer name nat1; ip link set nat1 up; ip address add 10.0.2.15/24 dev nat0"
        self.run("sh", "-ec", f"{card}; ip route replace default via 10.0.2.2")


class Machines:
    """``count`` machines named a, b, c..., on one link. Leaving the block stops them and removes their files."""

    def __init__(self, count: int) -> None:
        self._count = count
        self._stack = ExitStack()

    def __enter__(self) -> list[Machine]:
        directory = Path(tempfile.mkdtemp(prefix="km", dir="/tmp"))
        self._stack.callback(remove_tree, directory)  # a lab keeps the files that a test has added
        lab = Lab(directory, is_linked=False, is_verbose=False)
        self._stack.callback(lab.remove)
        try:
            lab.start(self._count)
            outside = Machine(lab, lab.switch)
            return [Machine(lab, machine, outside) for machine in lab.machines().values()]
        except BaseException:
            self._stack.close()
            raise

    def __exit__(self, *_: object) -> None:
        self._stack.close()


def has_wireguard() -> bool:
    """Whether the host's kernel supports WireGuard devices."""
    command = ("unshare", "--net", "ip", "link", "add", "probe", "type", "wireguard")
    return os.geteuid() == 0 and subprocess.run(command, capture_output=True).returncode == 0
