"""An imitation of Lima 2.2, which runs knarr's template in a guest.

The "host" is a network namespace and a home directory. It reaches the guest only through SSH, and through the sockets
and ports that are forwarded over it. Lima forwards ports through its guest agent instead, which opens each connection
as root. Ports are therefore forwarded over root's SSH connection, so that servers see the same user.
"""

import contextlib
import os
import shlex
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path

from guest import lima_template
from guest.machine import NAT_ADDRESS, NAT_GATEWAY, Guest, Nat
from guest.parts import Parts
from guest.shell import Shell
from support import dockerd
from support.waiting import until

NAME = "knarr"
USER, UID, GID = "dev", 501, 20
"""The first user of a Mac. Lima gives the guest's user the same user ID, but not the same group ID."""
GUEST_HOME = f"/home/{USER}.guest"
SSH_PORT = 60022
COMMAND_S = 1800
CIDATA = "/mnt/lima-cidata"

BOOT = f"""
systemctl is-system-running --wait || systemctl --no-pager --failed
hostname lima-{NAME}
grep -q lima-{NAME} /etc/hosts || echo '127.0.1.1 lima-{NAME}' >>/etc/hosts
grep -q host.lima.internal /etc/hosts || echo '{NAT_GATEWAY} host.lima.internal' >>/etc/hosts
ip link set eth0 up
ip address add {NAT_ADDRESS}/24 dev eth0
ip route add default via {NAT_GATEWAY}
mkdir -p /var/lib/home /etc/systemd/system/user@.service.d
mkdir -p -m 700 {CIDATA}
mount --bind /var/lib/home /home
if ! id {USER}; then
    groupadd --gid 5000 {USER}
    useradd --create-home --home-dir {GUEST_HOME} --shell /bin/bash --uid {UID} --gid {USER} {USER}
    echo {USER}:524288:1073741824 | tee /etc/subuid >/etc/subgid
    printf '[Service]\\nDelegate=yes\\n' >/etc/systemd/system/user@.service.d/lima.conf
    systemctl daemon-reload
fi
sysctl -q net.ipv4.ip_unprivileged_port_start=0
loginctl enable-linger {USER}
systemctl start user@{UID}
"""
"""What cloud-init and Lima's boot scripts have done when the template's steps begin.

/home is moved to the scratch disk, because the guest's root cannot hold containers.
"""


class Lima:
    """A Lima instance and its host. ``home`` is the home directory of the host's user."""

    def __init__(self, guest: Guest, host_pid: int, home: Path) -> None:
        self.home = home
        self.root = Shell(guest)
        self.directory = home / ".lima" / NAME
        self.template = load_template(home)
        self._on_host = ["nsenter", f"--target={host_pid}", "--net"]
        self._key = self.directory / "key"
        self._connections = contextlib.ExitStack()
        self._ports: dict[int, str] = {}

    def start(self, params: Mapping[str, str]) -> None:
        """Provision the guest, which has just booted, and connect the host with it."""
        self.root.types(f"set -e\n{BOOT}")
        for tag, path in shared_directories(self.home).items():
            self.root.types(f"mount -t virtiofs {tag} {shlex.quote(str(path))}")
        self._authorize_key()
        # Sockets are forwarded as the user, and before they exist. Ports are forwarded by an agent that runs as root.
        for user in (USER, "root"):
            self._connect(user)
        for rule in self.template["portForwards"]:
            Path(rule["hostSocket"]).parent.mkdir(exist_ok=True)
            Path(rule["hostSocket"]).unlink(missing_ok=True)
            self._forward(USER, "forward", f"{rule['hostSocket']}:{rule['guestSocket']}")
        self._provision(self.template["param"] | params)
        for rule in self.template["copyToHost"]:
            Path(rule["host"]).parent.mkdir(exist_ok=True)
            Path(rule["host"]).write_text(_output([*self._ssh(USER), "cat", rule["guest"]]))

    def restart(self, params: Mapping[str, str]) -> None:
        """Do what ``limactl restart`` does."""
        self.disconnect()
        self.root.guest.reboot()
        self.start(params)

    def disconnect(self) -> None:
        """Close the SSH connections, and with them all forwarded sockets and ports."""
        self._connections.close()
        self._ports = {}

    def shell_command(self, script: str, directory: Path | None = None) -> list[str]:
        """The command line of ``limactl shell`` in a directory of the host. Ctrl-C on its input interrupts it."""
        login = f"cd {shlex.quote(str(directory or self.home))} && exec bash -l -c {shlex.quote(script)}"
        # Without a terminal of its own, ssh turns off all features of the remote one, including Ctrl-C.
        return [*self._ssh(USER, "-tt"), f"stty sane; {login}"]

    def shell(self, script: str, directory: Path | None = None) -> str:
        """The output of a script that must succeed in ``limactl shell``."""
        print(f"guest$ {script}")
        return _output(self.shell_command(f"set -e; {script}", directory))

    def host(self, script: str, directory: Path | None = None) -> str:
        """The output of a script that must succeed on the host, with the variables that the template's message sets."""
        self._update_ports()
        print(f"host$ {script}")
        exports = [line for line in self.template["message"].splitlines() if line.strip().startswith("export ")]
        lines = [f"cd {shlex.quote(str(directory or self.home))}", *exports, script]
        return _output([*self._on_host, "sh", "-ec", "\n".join(lines)])

    def _provision(self, params: Mapping[str, str]) -> None:
        """Run the template's steps. Lima orders them by their mode."""
        steps = {mode: [] for mode in ("data", "system", "user")}
        for step in self.template["provision"]:
            steps[step["mode"]].append(step)
        for step in steps["data"]:
            self.write(step["path"], step["content"], step["permissions"])
        for step in steps["system"]:
            self.write(f"{CIDATA}/script", step["script"], "700")
            self.root.types(f"{CIDATA}/script")
        variables = {f"PARAM_{name}": value for name, value in params.items()}
        environment = ["env", *(f"{name}={value}" for name, value in variables.items())]
        as_user = ["sudo", "-iu", USER, f"--preserve-env={','.join(variables)}", f"XDG_RUNTIME_DIR=/run/user/{UID}"]
        for step in steps["user"]:
            self.write(f"{GUEST_HOME}/.lima-user-script", step["script"], "755")
            self.root.types(shlex.join([*environment, *as_user, f"{GUEST_HOME}/.lima-user-script"]))

    def write(self, path: str, content: str, mode: str = "644") -> None:
        """Create a file in the guest, as root."""
        script = 'mkdir -p "${1%/*}" && printf %s "$2" >"$1" && chmod "$3" "$1"'
        assert self.root.guest.run(["sh", "-c", script, "sh", path, content, mode]) == 0

    def _authorize_key(self) -> None:
        if not self._key.exists():
            self.directory.mkdir(parents=True)
            _output(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(self._key)])
        for home in (GUEST_HOME, "/root"):
            self.write(f"{home}/.ssh/authorized_keys", self._key.with_suffix(".pub").read_text())

    def _ssh(self, user: str, *flags: str) -> list[str]:
        options = {
            "ControlPath": self.directory / f"{user}.sock",
            "IdentityFile": self._key,
            "UserKnownHostsFile": "/dev/null",
            "StrictHostKeyChecking": "no",
            "BatchMode": "yes",
            "LogLevel": "QUIET",
        }
        settings = [f"-o{name}={value}" for name, value in options.items()]
        return [*self._on_host, "ssh", "-F/dev/null", f"-p{SSH_PORT}", *settings, *flags, f"{user}@127.0.0.1"]

    def _connect(self, user: str) -> None:
        """Open the connection that all later SSH commands of this user share."""
        master = self._connections.enter_context(subprocess.Popen(self._ssh(user, "-MN"), stdin=subprocess.DEVNULL))
        self._connections.callback(master.terminate)
        socket = self.directory / f"{user}.sock"
        until(lambda: socket.exists() or master.poll() is not None, f"the login of {user}", COMMAND_S)
        assert socket.exists(), f"{user} cannot log in"

    def _forward(self, user: str, action: str, addresses: str) -> None:
        subprocess.run(self._ssh(user, "-O", action, "-L", addresses), check=True)

    def _update_ports(self) -> None:
        """Forward the ports that listen now. Lima does this continuously, which would keep the emulated CPU busy."""
        tables: list[bytes] = []
        assert self.root.guest.run(["cat", "/proc/net/tcp", "/proc/net/tcp6"], write=tables.append) == 0
        ports = lima_template.forwarded_ports(b"".join(tables).decode())
        changes = {"cancel": self._ports.items() - ports.items(), "forward": ports.items() - self._ports.items()}
        for action, changed in changes.items():
            for port, address in changed:
                self._forward("root", action, f"127.0.0.1:{port}:{address}:{port}")
        self._ports = ports


@contextlib.contextmanager
def booted(parts: Parts, home: Path, seconds: float) -> Iterator[Lima]:
    """Boot a guest for the template. It has not been provisioned yet."""
    with dockerd.private_host() as host_pid:
        network = Nat(Path(f"/proc/{host_pid}/ns/net"), SSH_PORT)
        with Guest(parts, (), seconds, network, shared_directories(home)) as guest:
            lima = Lima(guest, host_pid, home)
            try:
                yield lima
            finally:
                lima.disconnect()


def load_template(home: Path) -> dict:
    """knarr's template, for a user with this home directory on the host."""
    common = {"Name": NAME, "User": USER, "UID": str(UID)}
    host = common | {"Home": str(home), "Dir": str(home / ".lima" / NAME)}
    return lima_template.load(lima_template.TEMPLATE.read_text(), common | {"Home": GUEST_HOME}, host)


def shared_directories(home: Path) -> dict[str, Path]:
    """The template's mounts by their virtiofs tags. Each has the same path in the guest as on the host."""
    mounts = load_template(home)["mounts"]
    assert all(mount["writable"] for mount in mounts)
    return {f"lima-{index}": Path(mount["location"].replace("~", str(home))) for index, mount in enumerate(mounts)}


def give_to_user(directory: Path) -> None:
    """Make the host's user the owner of everything in a directory."""
    for path in (directory, *directory.rglob("*")):
        os.lchown(path, UID, GID)


def _output(command: list[str]) -> str:
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    result = subprocess.run(command, text=True, timeout=COMMAND_S, **streams)
    assert result.returncode == 0, f"{command[-1]!r} ended with status {result.returncode}:\n{result.stdout}"
    return result.stdout
