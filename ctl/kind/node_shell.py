"""Runs the host's programs with the files and the network of a node, for ``docker exec NODE`` and ``docker cp``.

A node has no container, and no programs of its own. The command gets a private mount namespace whose root is the node's
tree, with the node's mounts, and with the host's programs and libraries read-only. It also gets a PID namespace, so
that ``pkill containerd`` in a script cannot reach the host's processes.
"""

import os
import signal
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path, PurePosixPath

from knarr.containers.node_files import RUNTIME_SOCKET, NodeFiles, NodeMount
from knarr.cri_runtime.linux.namespace import sethostname, setns, unshare
from knarr.cri_runtime.linux.process import close_all_but
from knarr.ctl.kind.node_commands import WRAPPERS
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.host.rootless.isolation import require_namespaces
from knarr.ctl.local.host.rootless.namespaces import inside
from knarr.ctl.local.state import named_clusters
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.nodes import Node, nodes, own_files
from knarr.linux import constants as linux
from knarr.linux import netns
from knarr.linux.mount import make_all_readonly, mount
from knarr.linux.paths import Held

PROGRAM_DIRECTORIES = (
    *("/bin", "/sbin", "/lib", "/lib64", "/usr/bin", "/usr/sbin", "/usr/lib", "/usr/lib64", "/usr/libexec"),
    *("/usr/share", "/etc/alternatives"),
)
ENVIRONMENT = {
    "PATH": f"{WRAPPERS}:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "HOME": "/root",
    "KUBECONFIG": "/etc/kubernetes/admin.conf",
    "CONTAINER_RUNTIME_ENDPOINT": f"unix://{RUNTIME_SOCKET}",
}
CANNOT_EXECUTE, NOT_FOUND = 126, 127


def find_node(name: str) -> tuple[LocalCluster, Node] | None:
    """Find a node by name in the ``ctl kind`` clusters, and return (cluster, node) or None."""
    found = ((cluster, node) for cluster in named_clusters.find_all() for node in nodes(cluster.settings))
    return next(((cluster, node) for cluster, node in found if node.name == name), None)


def run_on_node(
    cluster: LocalCluster,
    node: Node,
    argv: Sequence[str],
    *,
    variables: Mapping[str, str] | None = None,
    directory: str = "/",
    reads_input: bool = False,
    shared: Path | None = None,
) -> int:
    """Run a command as root on a node, and return its exit code. Raises CtlError, OSError.

    Arguments that start with ``{shared}`` refer to the host directory ``shared``.
    """
    require_namespaces(cluster.layout, "a command on a node")
    files = own_files(cluster.layout, cluster.settings, node)
    network = node.files(cluster.layout).host_netns
    if not network.exists():
        name = cluster.settings.cluster_name
        raise CtlError(f"node {node.name} is not running: start it with 'ctl --cluster {name} up'")
    with inside(cluster.layout, "docker exec"), Held(os.open(shared or "/dev/null", linux.O_PATH)) as descriptor:
        words = [_with_shared(word, descriptor) for word in argv] if shared else list(argv)
        pid = os.fork()
        if pid == 0:
            try:
                enter_namespaces(files, network, node.name)
                os.chroot(files.tree)
                os.chdir(directory)
                code = _call(words, {**ENVIRONMENT, **(variables or {})}, reads_input, descriptor)
            except BaseException as err:  # the child must not return into its parent's code
                os.write(2, f"cannot run {argv[0]} on node {node.name}: {err}\n".encode())
                code = NOT_FOUND if isinstance(err, FileNotFoundError) else CANNOT_EXECUTE
            os._exit(code)
        return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


def _with_shared(word: str, descriptor: int) -> str:
    prefix = "{shared}"
    return f"/proc/self/fd/{descriptor}{word.removeprefix(prefix)}" if word.startswith(prefix) else word


def _call(argv: Sequence[str], environment: Mapping[str, str], reads_input: bool, descriptor: int) -> int:
    """Run a command as the first process of the new PID namespace, which is the only place to mount its /proc.

    The caller must be a forked process, which has no other threads. If the command cannot be executed, OSError is
    raised in the new process, so the caller must exit after it has reported the error.
    """
    if (pid := os.fork()) == 0:
        mount_proc()
        if not reads_input:
            os.dup2(os.open(os.devnull, os.O_RDWR), 0)
        close_all_but([descriptor], above=2)
        os.set_inheritable(descriptor, True)
        for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them
            signal.signal(number, signal.SIG_DFL)
        try:
            os.execvpe(argv[0], list(argv), environment)
        except OSError as err:
            err.filename = argv[0]  # instead of the last candidate on the PATH
            raise
    try:
        code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    except KeyboardInterrupt:
        os.kill(pid, signal.SIGKILL)  # the first process of a PID namespace ignores Ctrl-C unless it has a handler
        raise
    return code if code >= 0 else 128 - code


def mount_proc() -> None:
    """Mount /proc if that is permitted. Call this from inside the new PID namespace."""
    with suppress(PermissionError):
        mount("proc", "/proc", "proc", linux.MS_NOSUID | linux.MS_NODEV | linux.MS_NOEXEC)


def enter_namespaces(files: NodeFiles, network: Path, hostname: str) -> None:
    """Join a node's network namespace, create new mount, UTS and PID namespaces, and set up the node's mounts.

    Raises OSError.
    """
    with netns.opened(network) as descriptor:
        setns(descriptor, linux.CLONE_NEWNET)
    unshare(linux.CLONE_NEWNS | linux.CLONE_NEWUTS | linux.CLONE_NEWPID)
    mount("", "/", "", linux.MS_REC | linux.MS_PRIVATE)
    sethostname(hostname)
    programs = [NodeMount(Path(path), PurePosixPath(path), True) for path in PROGRAM_DIRECTORIES]
    mounts = [entry for entry in (*programs, *files.mounts) if entry.host_path.exists()]
    # The tree is in the kubelet's directory, which would otherwise bring along the mounts that precede it.
    for entry in sorted(mounts, key=lambda entry: (entry.host_path != files.kubelet, entry.node_path)):
        _bind(files, entry)


def _bind(files: NodeFiles, entry: NodeMount) -> None:
    target = files.tree / files.locate(entry.node_path).node_path.relative_to("/")
    if not os.path.lexists(target) and entry.host_path.is_dir():
        target.mkdir(parents=True)
    if target.is_symlink() or not target.exists():  # see ``NodeFiles.create``
        return
    mount(str(entry.host_path), str(target), "", linux.MS_BIND | linux.MS_REC)
    if entry.is_read_only:
        with Held(os.open(target, linux.O_PATH)) as tree:
            make_all_readonly(tree)
