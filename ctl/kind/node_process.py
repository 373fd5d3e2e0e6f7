"""Provides the process whose ID ``docker inspect`` reports as a node's ``State.Pid``.

Scripts pass that ID to nsenter or ip, to reach the node's network. A node has no process of its own, so an idle one is
started when the ID is first needed, and it exits together with the node's runtime. It has the namespaces and the root
directory of ``docker exec``, so a script that enters all of them does not act on the host by mistake.
"""

import json
import os
import select
from dataclasses import asdict

from knarr.cri_runtime.linux.process import close_all_but
from knarr.ctl.kind.node_shell import enter_namespaces, mount_proc
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.host import processes
from knarr.ctl.local.host.rootless.namespaces import inside
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.nodes import Node, own_files
from knarr.linux import compat
from knarr.linux import constants as linux
from knarr.linux.mount import mount, pivot_root, umount2
from knarr.storage.files import replace_file


def pid_of(cluster: LocalCluster, node: Node) -> int:
    """Return the node's process ID, or 0 if it is stopped or has no namespaces. Raises CtlError, OSError."""
    pid_file = node.files(cluster.layout).run / "node-process.json"
    if process := processes.read_pid_file(pid_file):
        return process.pid
    runtime = processes.read_pid_file(cluster.layout.pid_file(node.runtime))
    if runtime is None or not cluster.settings.isolation.has_bridges:
        return 0
    reader, writer = os.pipe()
    child = os.fork()  # this process stays outside, because it may have to inspect the nodes of other clusters
    if child == 0:
        try:
            with inside(cluster.layout, "docker inspect"):
                os.write(writer, str(_start(cluster, node, runtime.pid)).encode())
                os._exit(0)  # leaving the block would need the host's files, which the new root hides
        except BaseException as err:  # the child must not return into its parent's code
            os.write(writer, str(err).encode())
        os._exit(1)
    os.close(writer)
    with os.fdopen(reader) as pipe:
        result = pipe.read()
    os.waitpid(child, 0)
    if not result.isdecimal() or (process := processes.identify(int(result))) is None:
        raise CtlError(f"cannot start a process on node {node.name}: {result}")
    replace_file(pid_file, json.dumps(asdict(process)), durable=False, shared=True)
    return process.pid


def _start(cluster: LocalCluster, node: Node, runtime_pid: int) -> int:
    files = own_files(cluster.layout, cluster.settings, node)
    runtime = compat.pidfd_open(runtime_pid)
    enter_namespaces(files, node.files(cluster.layout).host_netns, node.name)
    mount(str(files.tree), str(files.tree), "", linux.MS_BIND | linux.MS_REC)
    if pid := os.fork():
        return pid
    try:
        os.setsid()
        os.chdir(files.tree)
        pivot_root(".", ".")  # unlike chroot, this also changes the root for those who enter the namespace
        umount2(".", linux.MNT_DETACH)
        mount_proc()
        os.dup2(runtime, 0)
        close_all_but([], above=0)  # this ends the caller's wait for the pipe
        select.select([0], [], [])
    finally:
        os._exit(0)
