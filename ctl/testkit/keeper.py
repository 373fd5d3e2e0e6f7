"""The process that owns a temporary cluster: ``python -m ctl.testkit.keeper DIRECTORY OPTIONS``.

It starts the cluster. It removes the cluster and DIRECTORY when the file ``STOP`` appears there, after SIGTERM, or when
the owner has exited. It runs in a session of its own, so neither Ctrl-C nor the owner's death interrupts the cleanup.

Its standard output and error are files that were locked for it, so other processes can wait by taking the locks:

| file | content | unlocked when |
| --- | --- | --- |
| standard output | ``READY``, or why the start failed | the start is over |
| standard error | why the cleanup failed | this process exits |
"""

import json
import os
import shutil
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from ctl.lib.errors import CtlError
from ctl.local.state.layout import Layout
from ctl.testkit.control_plane import control_plane

READY, STOP = "ready", "stop"
STATE = "state"
"""The name of the cluster's state directory in DIRECTORY."""
POLL_S = 0.05


def main(directory: Path, owner: int, nodes: int, containers: bool, images: str) -> None:
    """Keep a cluster as long as the process ``owner`` runs. ``images`` is a state directory whose images it gets."""
    signals: list[int] = []
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, lambda received, _: signals.append(received))

    def is_stopped() -> bool:
        return bool(signals) or (directory / STOP).exists()

    os.chdir("/")
    status = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)  # a child must not inherit the lock
    layout = Layout(directory / STATE)
    with ExitStack() as stack:
        try:
            if containers:
                stack.enter_context(_with_containers(layout, nodes, Path(images)))
            else:
                stack.enter_context(control_plane(layout, nodes, is_stopped))
            status.write(READY)
        except (CtlError, OSError) as err:
            status.write(str(err))
        status.close()
        from ctl.local.host.processes import identify  # imported late, so that the start does not wait for asyncio

        process = identify(owner)
        while process and process.alive() and not is_stopped():
            time.sleep(POLL_S)
    shutil.rmtree(directory)


@contextmanager
def _with_containers(layout: Layout, count: int, images: Path) -> Iterator[None]:
    from ctl.lab.cluster import Cluster
    from ctl.local.state.nodes import nodes
    from ctl.local.state.resolution import node_name_of
    from ctl.local.state.settings import Settings, read_settings
    from ctl.testkit.images import share_images
    from knarr.linux.privileges import NO_CONTAINERS

    layout.state_dir.mkdir()
    layout.lock.touch()  # marks the directory as knarr's
    for node in nodes(Settings(node_name_of(os.uname().nodename), "", nodes=count)):
        share_images(images, node.files(layout).state_dir)
    with Cluster(nodes=count, rest=True, state_dir=layout.state_dir, restart=True):
        if not read_settings(layout).has_node:
            raise CtlError(NO_CONTAINERS)
        yield


if __name__ == "__main__":
    try:
        main(Path(sys.argv[1]), **json.loads(sys.argv[2]))
    except CtlError as error:
        sys.exit(str(error))
