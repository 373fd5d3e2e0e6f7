"""Maps node paths to host paths for a node that has its own directory tree (``ctl up --node-files``).

A node path normally refers to a file in that tree. The exceptions are *mounts*, which map a node path to another host
path. Some mounts are standard, such as ``/dev``, and the user can add more. Nothing is really mounted on the host.
Instead, the kubelet translates each volume's path, and adds any mounts below that path to the container.

This keeps the host tidy, but it does not confine pods, because they can reach the host's ``/dev``, ``/proc`` and
runtime socket.
"""

import os
import shutil
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import NamedTuple
from urllib.parse import quote, unquote

from knarr.linux.symlinks import walk_path

TREE = "node"
"""The name of the node's root directory. It is inside the kubelet's directory, which only root may enter."""
ROOT = PurePosixPath("/")
KUBELET = PurePosixPath("/var/lib/kubelet")
SECCOMP_PROFILES = KUBELET / "seccomp"
LOGINS = KUBELET / "config.json"
POD_LOGS = PurePosixPath("/var/log/pods")
RUNTIME_SOCKET = PurePosixPath("/run/containerd/containerd.sock")
REGISTRY_HOSTS = PurePosixPath("/etc/containerd/certs.d")
RUNTIME_CONFIG = PurePosixPath("/etc/containerd/config.toml")
DIRECTORIES = (
    *("etc/cni/net.d", "etc/containerd", "etc/kubernetes/manifests", "home", "media", "mnt", "opt/cni/bin", "root"),
    *("run", "srv", "usr/local/bin", "usr/local/share", "var/lib", "var/log/containers", "var/log/pods"),
)
TEMPORARY_DIRECTORIES = ("tmp", "var/tmp")
COPIED_FILES = ("etc/localtime", "etc/os-release", "etc/resolv.conf", "etc/ssl/certs/ca-certificates.crt")
"""The host files that are copied to each node, because pods commonly mount them and expect them to exist."""
MOUNT_SYNTAX = "HOST_PATH:NODE_PATH[:ro][:rslave]"


class NodeMount(NamedTuple):
    """A host file or directory that appears on the node at ``node_path``."""

    host_path: Path
    node_path: PurePosixPath
    is_read_only: bool = False
    is_slave: bool = False
    """Whether to use slave propagation, so that mounts and unmounts by pods do not reach the host."""

    def __str__(self) -> str:
        paths = (quote(os.fsencode(path)) for path in (self.host_path, self.node_path))
        read_only = ":ro" if self.is_read_only else ""
        slave = ":rslave" if self.is_slave else ""
        return ":".join(paths) + read_only + slave

    @classmethod
    def parse(cls, text: str) -> NodeMount:
        """Read ``HOST_PATH:NODE_PATH[:ro][:rslave]``, whose paths may be percent-encoded. Raises ValueError."""
        start = text.removesuffix(":rslave")
        paths = [unquote(word, errors="surrogateescape") for word in start.removesuffix(":ro").split(":")]
        has_blanks = any(map(str.isspace, text))
        if len(paths) != 2 or has_blanks or not all(path.startswith("/") for path in paths):
            raise ValueError(f"{text!r} is not {MOUNT_SYNTAX} with absolute paths; write a blank as %20")
        node_path = ROOT / os.path.normpath(paths[1]).lstrip("/")
        if node_path == ROOT:
            raise ValueError(f"{text!r} would replace all files of the node: choose a path below /")
        if node_path.is_relative_to("/var/run"):  # it is a link
            node_path = "/run" / node_path.relative_to("/var/run")
        return cls(Path(paths[0]), node_path, is_read_only=start.endswith(":ro"), is_slave=start != text)


class Location(NamedTuple):
    """A fully resolved path on the node, and the corresponding path on the host."""

    node_path: PurePosixPath
    host_path: Path
    is_read_only: bool = False
    is_slave: bool = False


@dataclass(frozen=True)
class NodeFiles:
    """A node's view of the file system. ``kubelet`` is the kubelet's directory on the host."""

    kubelet: Path
    mounts: Sequence[NodeMount] = ()

    @classmethod
    def of(cls, kubelet: Path, runtime_socket: Path, extra: Sequence[NodeMount]) -> NodeFiles:
        """Combine the standard mounts with ``extra``, which takes precedence for the same node path."""
        standard = [
            *(NodeMount(Path(path), PurePosixPath(path), is_slave=True) for path in ("/dev", "/proc", "/sys")),
            NodeMount(kubelet, KUBELET),
            NodeMount(runtime_socket, RUNTIME_SOCKET),
        ]
        if (modules := Path("/lib/modules")).is_dir():
            standard.append(NodeMount(modules, PurePosixPath(modules), is_read_only=True, is_slave=True))
        by_path = {mount.node_path: mount for mount in (*standard, *extra)}
        return cls(kubelet, sorted(by_path.values(), key=lambda mount: mount.node_path))

    @property
    def tree(self) -> Path:
        """The node's root directory."""
        return self.kubelet / TREE

    def locate(self, path: str | PurePosixPath) -> Location:
        """Resolve an absolute node path, keeping symbolic links and ``..`` within the node. Raises OSError.

        Host paths inside the kubelet's directory are accepted too, because storage drivers and claims use such paths.
        """
        path = PurePosixPath(path)
        if path.is_relative_to(self.kubelet):
            path = KUBELET / path.relative_to(self.kubelet)
        return self.translate(walk_path(str(path), ROOT, lambda: ROOT, self._step))

    def translate(self, node_path: PurePosixPath) -> Location:
        """Map a node path that contains no symbolic links to its host location, without accessing the disk."""
        for mount in reversed(self.mounts):
            if node_path.is_relative_to(mount.node_path):
                host_path = mount.host_path / node_path.relative_to(mount.node_path)
                return Location(node_path, host_path, mount.is_read_only, mount.is_slave)
        return Location(node_path, self.tree / node_path.relative_to(ROOT))

    def mounts_of(self, path: str) -> list[NodeMount]:
        """Return the mounts that a container needs in order to see the node's ``path``. Raises OSError.

        The first mount is for ``path`` itself, and nested mounts follow. Their node paths are relative to ``path``.
        """
        top = self.locate(path)
        below = (mount for mount in self.mounts if top.node_path in mount.node_path.parents)
        own = NodeMount(top.host_path, PurePosixPath(), top.is_read_only, top.is_slave)
        return [own, *(mount._replace(node_path=mount.node_path.relative_to(top.node_path)) for mount in below)]

    def _step(self, directory: PurePosixPath, name: str, is_last: bool) -> PurePosixPath | str:
        """Return the node path of ``name`` in ``directory``, or its target if it is a symbolic link."""
        if name in (".", ".."):
            return directory if name == "." else directory.parent
        node_path = directory / name
        if any(mount.node_path == node_path for mount in self.mounts):  # the host resolves the source of a mount
            return node_path
        host_path = self.translate(node_path).host_path
        return str(host_path.readlink()) if host_path.is_symlink() else node_path

    def create(self, node_name: str) -> None:
        """Create the tree of a new node, and the mount points that are missing. Raises OSError."""
        machine_id = self.tree / "etc/machine-id"
        if not os.path.lexists(machine_id):
            self._create_tree(node_name)
            machine_id.write_text(f"{os.urandom(16).hex()}\n")  # last, since it marks the tree as complete
        for mount in self.mounts:
            self._create_mount_point(mount)

    def _create_tree(self, node_name: str) -> None:
        for name in (*DIRECTORIES, *TEMPORARY_DIRECTORIES, "etc/ssl/certs"):
            (self.tree / name).mkdir(parents=True, exist_ok=True)
        for name in TEMPORARY_DIRECTORIES:
            (self.tree / name).chmod(0o1777)
        with suppress(FileExistsError):
            (self.tree / "var/run").symlink_to("../run")
        for name in COPIED_FILES:
            with suppress(FileNotFoundError, PermissionError):  # not every host has them
                shutil.copyfile(ROOT / name, self.tree / name)
        (self.tree / RUNTIME_CONFIG.relative_to(ROOT)).write_text("version = 2\n")
        (self.tree / "etc/hostname").write_text(f"{node_name}\n")
        (self.tree / "etc/hosts").write_text(f"127.0.0.1 localhost {node_name}\n")
        (self.tree / "etc/passwd").write_text("root:x:0:0:root:/root:/bin/sh\n")
        (self.tree / "etc/group").write_text("root:x:0:\n")

    def _create_mount_point(self, mount: NodeMount) -> None:
        """Create a mount point in advance, because a container could not create it below a read-only volume.

        Nothing is created outside the kubelet's directory.
        """
        parent = self.locate(mount.node_path.parent).host_path
        point = parent / mount.node_path.name
        if not parent.is_relative_to(self.kubelet) or os.path.lexists(point):
            return
        parent.mkdir(parents=True, exist_ok=True)
        if mount.node_path.is_relative_to(SECCOMP_PROFILES):  # the runtime reads these on the host
            point.symlink_to(mount.host_path)
        elif mount.host_path.is_dir():
            point.mkdir()
        else:
            point.touch()
