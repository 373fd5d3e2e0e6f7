"""Decides when a program's modules are loaded.

Only the ``main`` of one of knarr's own programs may call these functions, because they affect the whole process.
"""
# ruff: noqa: PTH116, PTH120 -- pathlib takes long to load

import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

RELEASE_FILE = f"{os.path.dirname(__file__)}/release.py"
"""The file with the version. Every installation writes it, and in a checkout, every new release changes it."""
REGISTERING = ("_pb2", ".cel.library", ".crictl.commands")
"""The ends of the names of the modules whose imports register something: descriptors, functions or commands."""
UPGRADED = "error: knarr was upgraded or removed while this process was running"


def make_all_lazy() -> None:
    """From now on, treat every import at the top of a file as a ``lazy import``."""
    sys.set_lazy_imports_filter(_may_be_lazy)
    sys.set_lazy_imports("all")


def _may_be_lazy(importer: str | None, module: str, names: tuple[str, ...] | None) -> bool:
    package, _, name = module.rpartition(".")
    # A package may export a function of its module of the same name. Loading that module later would replace it.
    return not (importer or "").endswith(REGISTERING) and not (package == importer and name in (names or ()))


def make_own_eager() -> None:
    """From now on, load knarr's modules at once, even for a ``lazy import``."""
    sys.set_lazy_imports_filter(lambda _importer, module, _names: not module.startswith("knarr."))


class _VersionCheck:
    """An import hook that never finds a module. It only checks the installation before a module is loaded."""

    def __init__(self, stop: Callable[[], object]) -> None:
        self._stop = stop
        self._modified_at = _release_time()

    def find_spec(self, name: str, _path: object, _target: object = None) -> None:
        if name.partition(".")[0] not in sys.stdlib_module_names and _release_time() != self._modified_at:
            self._stop()


def exit_after_upgrade() -> None:
    """Exit instead of loading a module of another version. This is for processes that are restarted if they exit."""

    def stop() -> None:
        try:
            os.write(2, f"{UPGRADED}, so it must restart\n".encode())
        finally:
            os._exit(1)  # as after a crash, since an orderly stop may need modules too

    sys.meta_path.insert(0, _VersionCheck(stop))


def fail_after_upgrade() -> None:
    """Raise SystemExit instead of loading a module of another version. This is for commands."""
    sys.meta_path.insert(0, _VersionCheck(lambda: sys.exit(f"{UPGRADED}: run the command again")))


def _release_time() -> int:
    try:
        return os.stat(RELEASE_FILE).st_mtime_ns
    except OSError:
        return 0
