"""Handles huge pages in the node's capacity, in container limits and in emptyDir volumes.

See Kubernetes' task "Manage HugePages" and the page hugetlbpage in the kernel's admin guide.
"""

from pathlib import Path

from knarr.control.api.formats import quantity
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.k8s import core_v1_pb2 as core

PREFIX, MEDIUM = "hugepages-", "HugePages"
"""The prefixes of resource names such as ``hugepages-2Mi``, and of emptyDir media such as ``HugePages-2Mi``."""


class HugePageSizeError(ValueError):
    """The pod does not specify the huge page size of a volume."""


def read_hugepages(directory: Path = Path("/sys/kernel/mm/hugepages")) -> tuple[tuple[str, int], ...]:
    """Return ``(page size, reserved bytes)`` for each huge page size that the host supports."""
    bytes_by_size = {}
    for pages in directory.glob("hugepages-*kB"):
        size = int(pages.name.removeprefix("hugepages-").removesuffix("kB")) << 10
        bytes_by_size[size] = size * int((pages / "nr_hugepages").read_text())
    return tuple((quantity.format_value(size, "binary"), total) for size, total in sorted(bytes_by_size.items()))


def limits(pod: core.Pod, spec: core.Container | None, sizes: tuple[str, ...]) -> list[cri.HugepageLimit]:
    """Return the huge page limits of a container, or of the whole pod if ``spec`` is None.

    Page sizes that were not requested get a limit of 0.
    """
    amounts = {**pod.spec.resources.limits, **(spec.resources.limits if spec is not None else {})}
    requested = {name.removeprefix(PREFIX): amounts[name].string for name in amounts if name.startswith(PREFIX)}
    return [
        cri.HugepageLimit(page_size=cgroup_size(size), limit=quantity.ceil_value(requested.get(size, "0")))
        for size in dict.fromkeys([*sizes, *requested])
    ]


def cgroup_size(size: str) -> str:
    """Convert a page size to the notation in cgroup file names, such as ``2Mi`` to ``2MB``."""
    return f"{size.removesuffix('i')}B"


def page_bytes(pod: core.Pod, medium: str) -> int:
    """Return the page size of an emptyDir that is backed by huge pages.

    If the medium specifies no size, the pod must request exactly one size. Raises HugePageSizeError.
    """
    specs: tuple[core.PodSpec | core.Container, ...] = (pod.spec, *pod.spec.initContainers, *pod.spec.containers)
    requested = {name for spec in specs for name in spec.resources.limits if name.startswith(PREFIX)}
    if medium != MEDIUM:
        size = medium.removeprefix(f"{MEDIUM}-")
        if PREFIX + size not in requested:
            raise HugePageSizeError(f"medium {medium} needs a container that requests {PREFIX}{size}")
        return quantity.ceil_value(size)
    if len(requested) != 1:
        which = "none" if not requested else ", ".join(sorted(requested))
        raise HugePageSizeError(f"medium HugePages needs containers that request one page size; they request {which}")
    return quantity.ceil_value(requested.pop().removeprefix(PREFIX))


def limits_hugepages(root: Path = Path("/sys/fs/cgroup")) -> bool:
    """Whether this host has a cgroup hierarchy that limits huge pages."""
    files = (root / "cgroup.controllers", root / "unified/cgroup.controllers")
    return (root / "hugetlb").is_dir() or any("hugetlb" in file.read_text() for file in files if file.exists())
