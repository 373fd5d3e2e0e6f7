"""knarr, a container cluster: the public Python API, and the code that all its packages share.

``Cluster`` runs a cluster for the duration of a ``with`` block; ``Client`` is a client for any cluster's API
(docs/test/python.md). ``TemporaryCluster`` and ``Namespace`` are the test kit (docs/test/pytest.md). All but the
client raise ``CtlError``. They are imported on first use, so that ``import knarr`` stays fast.
"""

import os
lazy from importlib import import_module

if os.path.islink(f"{__path__[0]}/ctl"):  # noqa: PTH114 - pathlib takes long to load
    # In a git checkout, the subpackages are symbolic links to top-level directories. Import them from their real paths,
    # so that tracebacks, breakpoints and coverage use the paths that git tracks.
    __path__ = [os.path.dirname(__path__[0]), *__path__]  # noqa: PTH120

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from knarr.containers.leniencies import PortabilityWarning as PortabilityWarning
    from knarr.control.client import Client as Client
    from knarr.ctl.lab.cluster import Cluster as Cluster
    from knarr.ctl.lib.errors import CtlError as CtlError
    from knarr.ctl.testkit.cluster import TemporaryCluster as TemporaryCluster
    from knarr.ctl.testkit.namespace import Namespace as Namespace

_LAZY_MODULES = {
    "Client": "knarr.control.client",
    "Cluster": "knarr.ctl.lab.cluster",
    "CtlError": "knarr.ctl.lib.errors",
    "Namespace": "knarr.ctl.testkit.namespace",
    "PortabilityWarning": "knarr.containers.leniencies",
    "TemporaryCluster": "knarr.ctl.testkit.cluster",
}
__all__ = ["Client", "Cluster", "CtlError", "Namespace", "PortabilityWarning", "TemporaryCluster"]


def __getattr__(name: str) -> Any:
    if name not in _LAZY_MODULES:
        raise AttributeError(f"module 'knarr' has no attribute {name!r}")
    module = import_module(_LAZY_MODULES[name])
    value = getattr(module, name)
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return [*globals(), *__all__]
