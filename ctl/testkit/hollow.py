"""Defines the settings and components of a test cluster whose nodes are simulated and run no containers."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace

from knarr.ctl.local.state import components
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import Component
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.node_specs import spec_of
from knarr.ctl.local.state.settings import Settings

LOOPBACK = "127.0.0.1"
LISTENERS = ("store", "store-peer", "apiserver", "rest", "scheduler", "controllers", "addons", "hollow")
STORE_URL = "store-url"
"""The name of the file in the state directory that holds the key-value store's client URL."""


@dataclass(frozen=True)
class HollowSettings(Settings):
    """Cluster settings with individually chosen ports, because port offsets are scarce and work only on Linux."""

    ports: Mapping[str, int] = field(default_factory=dict)

    def port(self, listener: str) -> int:
        """The port of one listener."""
        if listener == "apiserver" and self.kubernetes_version:  # kube-apiserver has only one
            listener = "rest"
        return self.ports.get(listener) or super().port(listener)


def settings(nodes: int, kubernetes_dir: str, kubernetes_version: str) -> HollowSettings:
    """Return the settings for a test cluster without containers. The caller fills in the ports."""
    return HollowSettings(
        "control-plane",
        LOOPBACK,
        hollow=nodes,
        rest=True,
        tokens=True,
        has_node=False,
        kubernetes_dir=kubernetes_dir,
        kubernetes_version=kubernetes_version,
    )


def stages(cluster: LocalCluster, node_specs: Sequence[str]) -> tuple[Component, Component, list[Component]]:
    """Return the components in three start-up stages: the store, the API server, and all others."""
    store = components.store(cluster)
    apiserver, *clients = components.control_plane(cluster)
    numbers = range(1, cluster.settings.hollow + 1) if node_specs else ()
    capacities = [f"--capacity={spec_of(node_specs, number).capacity_text}" for number in numbers]
    nodes = _with_flags(components.hollow(cluster), "--no-taint", *capacities)
    if cluster.settings.control_plane.is_upstream:
        return store, _with_flags(apiserver, f"--bind-address={LOOPBACK}"), [*clients, nodes]
    scheduler, controllers = clients
    controllers = _with_flags(controllers, "--cluster-cidr=")  # allocate no ranges: hollow nodes have their own
    return store, apiserver, [_in_one_process(controllers, scheduler, nodes)]


def _with_flags(component: Component, *flags: str) -> Component:
    return replace(component, argv=[*component.argv, *flags])


def _in_one_process(first: Component, *others: Component) -> Component:
    """Merge several ``knarr.control`` components into one process, so that their modules are imported only once."""
    argv = list(first.argv)
    for component in others:
        start = component.argv.index("knarr.control") + 1
        argv += ["+", *component.argv[start:]]
    return replace(first, argv=argv)


def store_url(layout: Layout) -> str:
    """The URL of the running store. Raises OSError."""
    return (layout.state_dir / STORE_URL).read_text()
