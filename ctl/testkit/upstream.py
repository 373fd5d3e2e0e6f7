"""A cluster without containers on Kubernetes' own control plane. It needs no privileges.

Its components are those of ``ctl up --kubernetes``, without runtime, proxy and supervisor, as children of this process.
"""

import asyncio
import os
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace

from knarr.ctl.admin.up import write_configs
from knarr.ctl.lab.cluster import OFFSETS
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.host.health import is_healthy
from knarr.ctl.local.host.port_offset import free_offset
from knarr.ctl.local.state import components
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import Component
from knarr.ctl.local.state.kubeconfigs import write_kubeconfigs
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.upstream import bootstrap
from knarr.ctl.testkit import hollow
from knarr.ctl.testkit.control_plane import START_TIMEOUT_S, create_state, log_tail, node_flags, wait_for_nodes
from knarr.ctl.testkit.options import Options

POLL_S = 0.1


@contextmanager
def control_plane(
    layout: Layout, options: Options, is_cancelled: Callable[[], bool], warn: Callable[[str], None]
) -> Iterator[None]:
    """Run the cluster during the block, which starts when it can run pods. Raises CtlError, OSError."""
    settings = hollow.settings(options.nodes, options.kubernetes_dir, options.kubernetes_version)
    cluster = LocalCluster(layout, replace(settings, port_offset=free_offset(layout, OFFSETS)))
    layout.logs.mkdir(parents=True)
    layout.run.mkdir(exist_ok=True)
    create_state(layout, options, cluster.settings)
    write_kubeconfigs(cluster)
    store = components.store(cluster)
    (apiserver, *others) = components.control_plane(cluster)
    (layout.state_dir / hollow.STORE_URL).write_text(f"https://{store.address}")
    with ExitStack() as stack:

        def start(*group: Component) -> dict[str, int]:
            children = {component.name: stack.enter_context(_run(component, layout)) for component in group}
            for component in group:
                asyncio.run(_wait_until_healthy(component, children[component.name], layout, is_cancelled))
            return {name: child.pid for name, child in children.items()}

        start(store)
        start(_with_flags(apiserver, [f"--bind-address={hollow.LOOPBACK}"]))
        asyncio.run(bootstrap.install(cluster, warn))
        write_configs(cluster)
        pids = start(*others, _with_flags(components.hollow(cluster), node_flags(options)))
        asyncio.run(bootstrap.finish(cluster, warn))
        wait_for_nodes(layout, pids, options, is_cancelled)
        yield


def _with_flags(component: Component, flags: Sequence[str]) -> Component:
    return replace(component, argv=[*component.argv, *flags])


@contextmanager
def _run(component: Component, layout: Layout) -> Iterator["subprocess.Popen[bytes]"]:
    """Run a component during the block. It is killed afterwards, since its data is discarded."""
    # The store reads its flags from these variables too, which the user may have set for another etcd.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("ETCD_")}
    with (
        layout.log(component.name).open("ab") as log,
        subprocess.Popen(component.argv, stdout=log, stderr=log, env=environment) as child,
    ):
        try:
            yield child
        finally:
            child.kill()


async def _wait_until_healthy(
    component: Component, child: "subprocess.Popen[bytes]", layout: Layout, is_cancelled: Callable[[], bool]
) -> None:
    deadline = time.monotonic() + START_TIMEOUT_S
    while not await is_healthy(component, layout):
        if child.poll() is not None:
            raise CtlError(f"{component.name} has exited:\n{log_tail(layout, component.name)}")
        if is_cancelled() or time.monotonic() > deadline:
            raise CtlError(f"{component.name} did not become healthy:\n{log_tail(layout, component.name)}")
        await asyncio.sleep(POLL_S)
