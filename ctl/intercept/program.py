"""Forks and sets up the child process that runs the user's program.

The child is forked early, because the runtime identifies the program by its mount namespace. The child then waits until
the container has stopped. If ``ctl`` exits first, the child sees EOF on its socket and exits too.
"""

import os
import pwd
import signal
import socket
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple, NoReturn

from knarr.cri_runtime.linux import process as this
from knarr.cri_runtime.linux.namespace import setns, unshare
from knarr.ctl.client.config_source import kubeconfig_env_files
from knarr.ctl.intercept import rules
from knarr.ctl.intercept.cluster_access import TOKEN, Cluster, build_kubeconfig, client_variables
from knarr.ctl.intercept.kubeconfigs import hide_host_account, replace_kubeconfigs
from knarr.ctl.intercept.mounts import Shadows, add_volumes
from knarr.ctl.intercept.ssh_config import copy_included_files
from knarr.ctl.intercept.volume_owners import find_inaccessible, map_owner, warn_of_other_owner
from knarr.ctl.lib.errors import Failure
from knarr.ctl.lib.parsing import cli
from knarr.linux import compat
from knarr.linux import constants as linux
from knarr.linux.id_swap import swapped_map
from knarr.linux.mount import mount
from knarr.protos.knarr.pods_pb2 import InterceptResponse

DAC_OVERRIDE = 1 << 1
"""The bit for CAP_DAC_OVERRIDE, which lets a rootless user access volume files owned by the container's users."""
DONE = b"."


class User(NamedTuple):
    """The user who runs the local program. ``is_rootless`` is true if ``ctl`` was started without root."""

    uid: int
    gid: int
    is_rootless: bool

    @classmethod
    def current(cls) -> User:
        """The user who has started ``ctl``, with or without sudo."""
        if os.geteuid():
            return cls(os.geteuid(), os.getegid(), is_rootless=True)
        uid = int(os.environ.get("SUDO_UID") or 0)
        if not uid:
            return cls(0, 0, is_rootless=False)
        gid = int(os.environ.get("SUDO_GID") or pwd.getpwuid(uid).pw_gid)
        return cls(uid, gid, is_rootless=False)

    @property
    def uses_sudo(self) -> bool:
        """Whether an ordinary user started ``ctl`` through sudo."""
        return bool(self.uid) and not self.is_rootless

    @property
    def owner(self) -> rules.Owner:
        """The user's UID and GID as seen in the user namespace of ``ctl``. Both are 0 in a rootless cluster."""
        return rules.Owner(0, 0) if self.is_rootless else rules.Owner(self.uid, self.gid)


class Program:
    """A handle to the child process that runs the user's program. ``namespace`` is an fd for its mount namespace."""

    def __init__(self, command: Sequence[str], user: User, cluster: Cluster, host_ports: Collection[int]) -> None:
        """Fork the process. The caller must have only one thread. Raises Failure."""
        self._user = user
        self._socket, child_socket = socket.socketpair()
        self.pid = os.fork()
        if self.pid == 0:
            self._socket.close()
            _run_child(child_socket, command, user, cluster, host_ports)
        child_socket.close()
        self._await_step()
        self.namespace = os.open(f"/proc/{self.pid}/ns/mnt", os.O_RDONLY | os.O_CLOEXEC)

    def enter(self, replica: InterceptResponse.Replica) -> None:
        """Make the child process join the container's network and mount its volumes. Raises Failure, OSError."""
        message = replica.SerializeToString()
        self._socket.sendall(len(message).to_bytes(4) + message)
        self._await_step()
        if self._user.is_rootless:
            for name, number in (("uid_map", self._user.uid), ("gid_map", self._user.gid)):
                this.write(f"/proc/{self.pid}/{name}", id_map(Path("/proc/self", name).read_text(), number))

    def start(self) -> None:
        """Run the command. Raises OSError."""
        with self._socket:
            self._socket.sendall(DONE)

    def wait(self) -> int:
        """Wait for the process, and return its exit code as a shell would."""
        code = os.waitstatus_to_exitcode(os.waitpid(self.pid, 0)[1])
        return code if code >= 0 else 128 - code

    def _await_step(self) -> None:
        if not self._socket.recv(1):  # it has printed its error
            raise Failure(self.wait())


def id_map(cluster_map: str, own: int) -> str:
    """Build a user namespace ID map that shows the cluster's root as ``own``, and keeps all other IDs mapped."""
    count = sum(int(line.split()[2]) for line in cluster_map.splitlines())
    return swapped_map(cluster_map, own) if own < count else _move_root(swapped_map(cluster_map, 0), own)


def _move_root(identity_map: str, own: int) -> str:
    return "".join([f"{own} 0 1\n", *identity_map.splitlines(keepends=True)[1:]])


def _run_child(
    parent: socket.socket, command: Sequence[str], user: User, cluster: Cluster, host_ports: Collection[int]
) -> NoReturn:
    step = "create a mount namespace"
    code = 1
    try:
        directory = Path.cwd()
        unshare(linux.CLONE_NEWNS)
        mount("", "/", "", linux.MS_REC | linux.MS_SLAVE)
        parent.sendall(DONE)
        size_bytes = int.from_bytes(_receive(parent, 4))
        replica = InterceptResponse.Replica.FromString(_receive(parent, size_bytes))
        step = "enter the container"
        host = _host_variables(user)
        own_paths = [os.path.realpath(path) for path in rules.user_paths(str(directory), host)]
        homes = _find_homes(user, host)
        shadows = Shadows()
        umask = os.umask(0o022)
        volumes = _enter_container(replica, own_paths, user, shadows)
        variables = _merge_variables(host, replica, cluster, host_ports)
        if not user.uses_sudo:
            warn_of_other_owner(volumes, replica.stand_in_pid)
        if user.is_rootless:
            step = "copy the configuration of ssh"
            copy_included_files(host.get("HOME", "/"), shadows)
        step = "replace the kubeconfig"
        config = build_kubeconfig(cluster, variables, has_token=os.access(TOKEN, os.F_OK))
        files = [directory / file for file in kubeconfig_env_files()]
        replace_kubeconfigs(config, user.owner, homes, files, shadows)
        os.umask(umask)
        step = "become the user"
        _become(user, parent)
        if user.uses_sudo:
            for path in find_inaccessible(volumes):
                remedy = "If the program needs it, run that as root: sudo env -u SUDO_UID ctl ..."
                cli.echo(f"Warning: your user lacks permissions for {path}. {remedy}", err=True)
        os.chdir(directory)
        for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them
            signal.signal(number, signal.SIG_DFL)
        step = f"run {command[0]}"
        code = 126
        os.execvpe(command[0], [*command], variables)
    except OSError as err:
        cli.echo(f"error: cannot {step}: {err}", err=True)
    except EOFError, KeyboardInterrupt:
        pass  # ctl has exited, or is about to
    finally:
        os._exit(code)


def _receive(parent: socket.socket, size: int) -> bytes:
    data = b""
    while len(data) < size:
        if not (part := parent.recv(size - len(data))):
            raise EOFError
        data += part
    return data


def _host_variables(user: User) -> dict[str, str]:
    host = dict(os.environ)
    if user.uses_sudo:  # sudo has set these to root's values
        account = pwd.getpwuid(user.uid)
        host |= {"HOME": account.pw_dir, "USER": account.pw_name, "LOGNAME": account.pw_name}
    return host


def _find_homes(user: User, host: Mapping[str, str]) -> set[str]:
    """Return the user's home directories according to both $HOME and the password database."""
    homes = {host.get("HOME", "")}
    with suppress(KeyError):
        homes.add(pwd.getpwuid(user.uid).pw_dir)
    return homes - {""}


def _merge_variables(
    host: Mapping[str, str], replica: InterceptResponse.Replica, cluster: Cluster, host_ports: Collection[int]
) -> dict[str, str]:
    """Merge the host's and the container's environments. Mount the volumes first, because paths are checked."""
    pairs = (os.fsdecode(pair).partition("=") for pair in replica.environment)
    container = {name: value for name, _, value in pairs if name}
    container, notes = rules.drop_image_paths(host, container, os.path.exists)
    if not replica.is_host_network:
        host, proxy_notes = rules.drop_local_proxies(host, container, host_ports)
        notes += proxy_notes
    variables, withheld = rules.merge_environment(host, container)
    if withheld:
        notes.append(f"the host's toolchain stays, so the program does not get {', '.join(withheld)}")
    for note in notes:
        cli.echo(f"Note: {note}", err=True)
    return variables | client_variables(cluster, variables)


def _enter_container(
    replica: InterceptResponse.Replica, own_paths: Sequence[str], user: User, shadows: Shadows
) -> list[Path]:
    """Join the container's network, and use its hostname and volumes. Return the volume paths."""
    container = compat.pidfd_open(replica.stand_in_pid)
    setns(container, linux.CLONE_NEWNET | linux.CLONE_NEWUTS)
    hide_host_account()
    prepare = partial(map_owner, stand_in_pid=replica.stand_in_pid, user=user.owner) if user.uses_sudo else None
    return add_volumes(container, replica.mount_points, own_paths, shadows, prepare)


def _become(user: User, parent: socket.socket) -> None:
    if user.is_rootless:
        unshare(linux.CLONE_NEWUSER)
    parent.sendall(DONE)
    _receive(parent, 1)  # it has written the ID maps
    if user.uses_sudo:
        os.initgroups(pwd.getpwuid(user.uid).pw_name, user.gid)
        os.setresgid(user.gid, user.gid, user.gid)
        os.setresuid(user.uid, user.uid, user.uid)
    elif user.is_rootless:  # the capability applies only to the user's own and subordinate IDs
        with suppress(PermissionError):  # AppArmor may deny capabilities in a new user namespace
            this.set_capabilities(DAC_OVERRIDE, DAC_OVERRIDE, DAC_OVERRIDE)
            this.set_ambient(DAC_OVERRIDE)
