"""Huge pages: the node's capacity, the limits of containers, and volumes on them. Pure, except for reading /sys.

Source: Kubernetes' task "Manage HugePages"; the kernel's admin guide, hugetlbpage.
"""

from pathlib import Path

from knarr.control.api.formats import quantity
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.k8s import core_v1_pb2 as core

PREFIX, MEDIUM = "hugepages-", "HugePages"
"""The resource ``hugepages-2Mi``, and the medium ``HugePages-2Mi`` of an emptyDir."""


class HugePageSizeError(ValueError):
    """The pod does not specify the huge page size of a volume."""


def read_hugepages(directory: Path = Path("/sys/kernel/mm/hugepages")) -> tuple[tuple[str, int], ...]:
    """(size of a page, bytes reserved for such pages) for each size that the CPU supports."""
    bytes_by_size = {}
    for pages in directory.glob("hugepages-*kB"):
        size = int(pages.name.removeprefix("hugepages-").removesuffix("kB")) << 10
        bytes_by_size[size] = size * int((pages / "nr_hugepages").read_text())
    return tuple((quantity.format_value(size, "binary"), total) for size, total in sorted(bytes_by_size.items()))


def limits(pod: core.Pod, spec: core.Container | None, sizes: tuple[str, ...]) -> list[cri.HugepageLimit]:
    """The limits of a container, or with None of the pod, for pages of each of ``sizes``: 0 unless either has one."""
    amounts = {**pod.spec.resources.limits, **(spec.resources.limits if spec is not None else {})}
    requested = {name.removeprefix(PREFIX): amounts[name].string for name in amounts if name.startswith(PREFIX)}
    return [
        cri.HugepageLimit(page_size=cgroup_size(size), limit=quantity.ceil_value(requested.get(size, "0")))
        for size in dict.fromkeys([*sizes, *requested])
    ]


def cgroup_size(size: str) -> str:
    """The size of a page as the cgroup's files have it: ``2MB`` for ``2Mi``."""
    return f"{size.removesuffix('i')}B"


def page_bytes(pod: core.Pod, medium: str) -> int:
    """The size of the pages of an emptyDir on huge pages. Raises HugePageSizeError.

    The medium ``HugePages`` stands for the only size that the pod's containers request.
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
