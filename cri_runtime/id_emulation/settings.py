"""The part of a container's ``spec.json`` that configures ID emulation. The shim imports it only for annotations."""

from typing import NotRequired, TypedDict

STAT_VARIABLE = "KNARR_STAT_OWNERS"
"""The build argument or environment variable with which stat(2) reports the recorded owners to all programs."""


class Recording(TypedDict):
    """How the supervisor records owners. The filters are hex-encoded BPF programs, and an unused one is empty."""

    faked: str
    notified: str
    """This filter and ``faked`` replace those of :class:`IdFilters`, and pass chown(2) to the supervisor."""
    traced: dict[str, str]
    """The filters that the supervisor may add to single processes, by their names in ``calls.TRACED``.

    It is empty if the container's seccomp profile might not allow that.
    """
    compat_chowns: dict[str, str]
    """The names of the chown calls of 32-bit programs, by their numbers."""
    user: tuple[int, int]
    """The container's user and group. An exec may have others."""
    is_build: bool
    reports_to_all: bool
    """Whether stat(2) reports the recorded owners to all programs, instead of only to those in ``programs.py``."""


class IdFilters(TypedDict):
    """The hex-encoded BPF programs for ID emulation. An unused filter is empty."""

    faked: str
    """The filter that makes system calls succeed without doing anything."""
    notified: str
    """The filter that forwards system calls to the supervisor."""
    recording: NotRequired[Recording]
    """Missing if the container cannot change owners in its layer. Supervisors of knarr 0.7 and earlier ignore it."""


class Origin(TypedDict):
    """What a process sends to the supervisor together with its seccomp listener, if owners are recorded."""

    recording: Recording
    ids: tuple[int, int]
    """The user and group of the process."""
    groups: list[int]
    device: int
    """The device number of the container's root file system."""
    upper: str
    lower: list[str]
    mounts: dict[str, tuple[list[str], str]]
    """The mounts that show a part of an image, as the layers and the path in them, by the path in the container."""
