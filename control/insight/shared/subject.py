"""What the shared checks know about a container, and how they suggest changes to it. Pure."""

from abc import ABC, abstractmethod
from collections.abc import Collection, Mapping, Sequence
from shlex import quote
from typing import TYPE_CHECKING, NamedTuple

from knarr.control.insight.formatting import Finding, Step
from knarr.protos.k8s import core_v1_pb2 as core

if TYPE_CHECKING:
    from knarr.protos.knarr.node_pb2 import DeniedFile, InspectResponse

DEFAULT_SHM_BYTES = 64 << 20
"""The size of /dev/shm that Docker and CRI runtimes give a container by default."""
DEV_PROJECT = "knarr.dev/project"
"""The label of the pods and containers of ``ctl dev``."""
RESET = "or, if you do not need its data, delete it"


class Mount(NamedTuple):
    """``label`` names it in a sentence: ``volume data``. ``host_path`` is set for a bind mount or a hostPath volume."""

    path: str
    label: str
    is_read_only: bool = False
    host_path: str = ""


class Subject(ABC):
    """``spec`` has the image, command, variables and security context. Docker's settings are converted."""

    spec: core.Container

    @property
    @abstractmethod
    def name(self) -> str:
        """The name of its service or workload."""

    @abstractmethod
    def facts(self) -> "InspectResponse | None":
        """What the runtime has found out about its files; None if not known. It may cost a request to the node."""

    @abstractmethod
    def mounts(self) -> Sequence[Mount]:
        """Its mounts."""

    @abstractmethod
    def variables(self) -> Mapping[str, str | None]:
        """Its variables. A value that the caller may not read is None."""

    @abstractmethod
    def shm_bytes(self) -> int:
        """The size of /dev/shm, unless something is mounted there."""

    @abstractmethod
    def volume_sharing(self) -> Finding | None:
        """Another running pod or container that uses one of its volumes."""

    @abstractmethod
    def peers(self) -> Sequence["Subject"]:
        """The other containers in its namespace, or in its networks."""

    @abstractmethod
    def reset_data(self) -> Step:
        """The step that starts it again with empty volumes."""

    @abstractmethod
    def wrong_architecture(self) -> Finding:
        """The finding for an executable that was built for another CPU."""

    @abstractmethod
    def term(self, pod: str, docker: str) -> str:
        """The one of two wordings that applies to it."""

    @abstractmethod
    def edit(self, change: str) -> Step:
        """The step for a change of its settings, which ``change`` describes as an imperative."""

    @abstractmethod
    def patch(self, fields: dict[str, object], change: str) -> Step:
        """Like ``edit``. For a pod, the step merges ``fields`` into the container."""

    @abstractmethod
    def add_scratch_space(self, path: str) -> Step:
        """The step that provides temporary storage at /tmp or /dev/shm."""

    @abstractmethod
    def grant(self, file: "DeniedFile", mount: Mount) -> Step:
        """The step that gives its user access to a file in a mount."""

    def configuration_files(self) -> Collection[str]:
        """The paths of the files that ConfigMaps and Secrets provide."""
        return ()

    def user(self) -> int:
        """Its user ID; 0 if that is not known."""
        facts = self.facts()
        return facts.user if facts is not None else 0

    def build(self, change: str, flags: str = "") -> Step:
        """The step that builds its image."""
        return f"ctl image build{flags} -t {quote(self.spec.image)} DIRECTORY", change

    def mount_of(self, path: str) -> Mount | None:
        """The mount that contains a path."""
        mounts = [mount for mount in self.mounts() if f"{path}/".startswith(f"{mount.path}/")]
        # A nested mount hides that part of the mount around it, so the longest path applies.
        return max(mounts, key=lambda mount: len(mount.path), default=None)
