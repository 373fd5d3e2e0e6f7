"""The common interface through which diagnostic checks examine pod containers and Docker containers.

This module is pure (it does no I/O).
"""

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
"""The label that marks the pods and containers created by ``ctl dev``."""
RESET = "or, if you do not need its data, delete it"


class Mount(NamedTuple):
    """A mount in a container. ``label`` is a description for messages, such as "volume data"."""

    path: str
    label: str
    is_read_only: bool = False
    host_path: str = ""


class Subject(ABC):
    """A container that is being diagnosed, either in a pod or in Docker.

    ``spec`` holds its settings in Kubernetes form.
    """

    spec: core.Container

    @property
    @abstractmethod
    def name(self) -> str:
        """The name of the container's workload or Compose service."""

    @abstractmethod
    def facts(self) -> InspectResponse | None:
        """Return the runtime's report on the container's files, or None if unavailable.

        This may require a request to the node.
        """

    @abstractmethod
    def mounts(self) -> Sequence[Mount]:
        """Return the container's mounts."""

    @abstractmethod
    def variables(self) -> Mapping[str, str | None]:
        """Return the container's environment variables. Values that the user may not read are None."""

    def received(self) -> core.Container:
        """Return the command, arguments and variables after the expansion of ``$(NAME)``, as far as it is known."""
        return self.spec

    @abstractmethod
    def shm_bytes(self) -> int:
        """The size of /dev/shm, unless something is mounted there."""

    @abstractmethod
    def volume_sharing(self) -> Finding | None:
        """Report another running pod or container that shares a volume with this container, if any."""

    @abstractmethod
    def peers(self) -> Sequence[Subject]:
        """Return the other containers in the same Kubernetes namespace or Docker networks."""

    @abstractmethod
    def reset_data(self) -> Step:
        """Suggest a command for discarding the data in the container's volumes."""

    @abstractmethod
    def wrong_architecture(self) -> Finding:
        """Explain that the container's executable was built for a different CPU architecture."""

    @abstractmethod
    def term(self, pod: str, docker: str) -> str:
        """Return the text ``pod`` for a pod's container, or the text ``docker`` for a Docker container."""

    @abstractmethod
    def edit(self, change: str) -> Step:
        """Suggest changing the container's settings. ``change`` is an instruction such as "raise its memory limit"."""

    @abstractmethod
    def patch(self, fields: dict[str, object], change: str) -> Step:
        """Suggest changing the container's settings.

        For a pod, the suggested command patches ``fields`` into the container.
        """

    @abstractmethod
    def add_scratch_space(self, path: str) -> Step:
        """Suggest how to provide temporary storage at /tmp or /dev/shm."""

    @abstractmethod
    def grant(self, file: DeniedFile, mount: Mount) -> Step:
        """Suggest how to give the container's user access to a mounted file."""

    def configuration_files(self) -> Collection[str]:
        """The paths of the files that ConfigMaps and Secrets provide."""
        return ()

    def user(self) -> int:
        """Return the container's user ID, or 0 if it is unknown."""
        facts = self.facts()
        return facts.user if facts is not None else 0

    def build(self, change: str, flags: str = "") -> Step:
        """Suggest a command that builds the container's image."""
        return f"ctl image build{flags} -t {quote(self.spec.image)} DIRECTORY", change

    def mount_of(self, path: str) -> Mount | None:
        """The mount that contains a path."""
        mounts = [mount for mount in self.mounts() if f"{path}/".startswith(f"{mount.path}/")]
        # A nested mount hides that part of the mount around it, so the longest path applies.
        return max(mounts, key=lambda mount: len(mount.path), default=None)
