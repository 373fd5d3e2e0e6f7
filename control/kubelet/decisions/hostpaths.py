"""Maps paths under ``/var/lib/kubelet``, which the manifests of drivers and plugins expect, to the root dir. Pure."""

from pathlib import Path

STANDARD_ROOT = Path("/var/lib/kubelet")


def relocate(path: str, root: Path) -> Path:
    """``path`` on a node whose kubelet has the directory ``root`` in place of the standard one."""
    original = Path(path)
    if original.is_relative_to(STANDARD_ROOT) and not original.is_relative_to(root):
        return root / original.relative_to(STANDARD_ROOT)
    return original
