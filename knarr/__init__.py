"""knarr, a container cluster: the public Python API, and the code that all its packages share.

``Cluster`` runs a cluster for the duration of a ``with`` block; ``Client`` is a client for any cluster's API
(docs/guides/python.md). ``TemporaryCluster`` and ``Namespace`` are the test kit (docs/guides/testing.md). All but the
client raise ``CtlError``. They are imported on first use, so that ``import knarr`` stays fast.
"""

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from control.client import Client as Client
    from ctl.lab.cluster import Cluster as Cluster
    from ctl.lib.errors import CtlError as CtlError
    from ctl.testkit.cluster import TemporaryCluster as TemporaryCluster
    from ctl.testkit.namespace import Namespace as Namespace
    from knarr.containers.leniencies import PortabilityWarning as PortabilityWarning

_LAZY_MODULES = {
    "Client": "control.client",
    "Cluster": "ctl.lab.cluster",
    "CtlError": "ctl.lib.errors",
    "Namespace": "ctl.testkit.namespace",
    "PortabilityWarning": "knarr.containers.leniencies",
    "TemporaryCluster": "ctl.testkit.cluster",
}
__all__ = ["Client", "Cluster", "CtlError", "Namespace", "PortabilityWarning", "TemporaryCluster"]


def __getattr__(name: str) -> "Any":
    if name not in _LAZY_MODULES:
        raise AttributeError(f"module 'knarr' has no attribute {name!r}")
    from importlib import import_module

    from knarr.installation.shadowing import import_from_ctl

    module = _LAZY_MODULES[name]
    value = globals()[name] = getattr((import_from_ctl if module.startswith("ctl.") else import_module)(module), name)
    return value


def __dir__() -> list[str]:
    return [*globals(), *__all__]
