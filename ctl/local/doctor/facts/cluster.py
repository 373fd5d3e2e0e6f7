"""Facts about the existing cluster."""

import asyncio
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import NamedTuple

lazy from cryptography import x509

from knarr.concurrency.tasks import gather
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.doctor.errors import FactUnavailable
from knarr.ctl.local.doctor.facts.installation import Program
from knarr.ctl.local.state.addresses import is_local
from knarr.ctl.local.state.components import Component, components
from knarr.ctl.local.state.layout import ETCD
from knarr.ctl.local.state.local_https import ca_directory
from knarr.ctl.local.upstream.binaries import check_directory
lazy from knarr.ctl.local.external_etcd.connection import health as etcd_health
lazy from knarr.ctl.local.host import external_runtime, processes
lazy from knarr.ctl.local.host.certificates import files_in_use, served_problem
lazy from knarr.ctl.local.host.health import is_healthy
lazy from knarr.ctl.local.host.supervisor_client import renewal_failure
lazy from knarr.ctl.local.state.pki import find_exposed_keys
lazy from knarr.ctl.local.trust.record import read_record
lazy from knarr.ctl.local.trust.replacement import describe_outdated
lazy from knarr.network.local_ca import read_ca


class Certificate(NamedTuple):
    """A certificate's name and validity period, in Unix time."""

    name: str
    not_before_s: float
    not_after_s: float


class ClusterFacts(Program):
    """Information about the cluster's components, certificates and store."""

    @cached_property
    def components(self) -> dict[str, str]:
        """Each component's status: Healthy, Unhealthy or Stopped. The dict is empty if no cluster exists."""
        if not self.layout.settings.exists():
            return {}
        all_components = components(self.cluster)
        return asyncio.run(
            self._states([component for component in all_components if not self.user or _is_forwarded(component)])
        )

    @cached_property
    def etcd(self) -> tuple[bool, str] | None:
        """The external etcd's health, as a flag and a message, or None if no external etcd is configured."""
        if not self.layout.settings.exists() or not self.settings.store:
            return None
        return asyncio.run(etcd_health(self.cluster))

    @cached_property
    def foreign_runtime(self) -> tuple[bool, str] | None:
        """The external container runtime's health, as a flag and a message, or None if none is configured."""
        if not self.layout.settings.exists() or not self.settings.runtime:
            return None
        return external_runtime.health(self.settings.runtime)

    @cached_property
    def kubernetes(self) -> tuple[bool, str] | None:
        """Whether the ``--kubernetes`` binaries are usable, with a message, or None if the cluster uses none."""
        if not self.layout.settings.exists() or not self.settings.control_plane.is_upstream_here:
            return None
        try:
            directory, version = check_directory(Path(self.settings.kubernetes_dir))
        except CtlError as err:
            return False, str(err)
        name = self.settings.control_plane.name
        if str(version) != self.settings.kubernetes_version:
            return False, f"the cluster was started with {name}, but {directory} now has {version}"
        return True, f"{name} ({directory})"

    async def _states(self, to_check: list[Component]) -> dict[str, str]:
        async def state(component: Component) -> str:
            if processes.find(component, self.layout) is None:
                return "Stopped"
            return "Healthy" if await is_healthy(component, self.layout) else "Unhealthy"

        states = await gather([state(component) for component in to_check])
        return {component.name: result for component, result in zip(to_check, states, strict=True)}

    @cached_property
    def certificates(self) -> list[Certificate]:
        """The certificates that the cluster's components use."""
        certificates = []
        for path in [*files_in_use(self.cluster), self.layout.tls(ETCD).cert, self.layout.tls(ETCD).ca]:
            with suppress(FileNotFoundError):
                certificate = x509.load_pem_x509_certificate(path.read_bytes())
                span = (certificate.not_valid_before_utc.timestamp(), certificate.not_valid_after_utc.timestamp())
                name = path.stem if path.parent == self.layout.pki else f"{path.parent.name}/{path.stem}"
                certificates.append(Certificate(name, *span))
        return certificates

    @cached_property
    def served_certificates(self) -> dict[str, str]:
        """An error message for each running component that serves an expiring or outdated certificate."""
        running = [name for name, state in self.components.items() if state != "Stopped"]
        to_check = [component for component in components(self.cluster) if component.name in running]
        problems = {component.name: asyncio.run(served_problem(component, self.layout)) for component in to_check}
        return {name: problem for name, problem in problems.items() if problem}

    @cached_property
    def renewal_failure(self) -> str:
        """The error from the supervisor's last certificate renewal, or an empty string."""
        return renewal_failure(self.layout)

    @cached_property
    def exposed_keys(self) -> list[Path]:
        """The keys that other users have permission to access."""
        return find_exposed_keys(self.layout.pki)

    @cached_property
    def outdated_local_ca(self) -> str | None:
        """The reason to replace the local CA, an empty string if the CA is current, or None if there is no CA."""
        directory = ca_directory(self.layout)
        if not directory.exists():
            return None
        try:
            return describe_outdated(read_ca(directory), read_record())
        except CtlError as err:
            raise FactUnavailable(str(err)) from err

    @cached_property
    def store_written_s(self) -> float:
        """The time of the last change to the store's files, or 0 if there is no store."""
        with suppress(FileNotFoundError):
            return max((file.stat().st_mtime for file in (self.layout.state_dir / "store").iterdir()), default=0.0)
        return 0.0


def _is_forwarded(component: Component) -> bool:
    """Whether a component of a rootless cluster is reachable from the host. The kubelets of extra nodes are not."""
    return component.address.startswith("unix:") or is_local(component.address.rpartition(":")[0].strip("[]"))
