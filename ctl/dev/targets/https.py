"""Assigns HTTPS hostnames to a project's services, and prints each URL once it works.

The hostnames are stored in a Service annotation, which the cluster's proxy reads. They therefore keep working after
``ctl dev`` exits, and disappear with the Service. A Compose container has no Service, so it gets an "alias", which is
an ExternalName Service that points to the container's address.
"""

import math
import time
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import NamedTuple

from knarr.control.api.networking.dev_names import ANNOTATION, DevName, format_names, names_of
from knarr.control.client import Client, errors
from knarr.ctl.client.context import Context
from knarr.ctl.client.urls.https import HttpsPorts, https_url
from knarr.ctl.client.urls.reach import Unreachable
from knarr.ctl.dev.plan.https_names import WebPort, choose_domain
from knarr.ctl.dev.project.documents import PROJECT, Key
from knarr.ctl.dev.targets.origin import ORIGIN, Origin, image_owner, project_id
from knarr.ctl.dev.targets.status import CHECK_S, URL_TIMEOUT_S, ServiceStatus
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.trust.record import is_trusted, read_record
from knarr.ctl.local.trust.replacement import REMEDY, describe_outdated
from knarr.ctl.projects.names import object_name
from knarr.ctl.projects.progress import report_progress, warn
from knarr.protos.k8s.core_v1_pb2 import Service
from knarr.protos.k8s.networking_v1_pb2 import Ingress
from knarr.rpc.blocking_client import run_blocking

RETRY_S = 0.2
RECHECK_S = 5.0
"""How often to check that no other program has taken the preferred HTTPS port."""
UNTRUSTED = "Browsers and curl accept the HTTPS URLs after you have run 'ctl trust' once."


class _Desired(NamedTuple):
    """The ports of a Service that need HTTPS hostnames. ``address`` is set only for a Compose container."""

    ports: Sequence[WebPort]
    address: str = ""


class _Observed(NamedTuple):
    """All Services in the cluster, and the domain that was chosen for the project."""

    services: dict[Key, Service]
    domain: str


def is_alias(service: Service, project: str) -> bool:
    """Return whether a Service is an ExternalName alias for one of the project's Compose containers."""
    is_own = service.metadata.labels.get(PROJECT) == project
    has_names = ANNOTATION in service.metadata.annotations
    return is_own and service.spec.type == "ExternalName" and has_names


async def delete_aliases(client: Client, project: str, kept: Collection[str] = ()) -> None:
    """Delete the project's Services that point to Compose containers, except for ``kept``. Raises ApiError."""
    listed = await client.list(Service, label_selector=f"{PROJECT}={project}")
    for service in listed.items:
        metadata = service.metadata
        if is_alias(service, project) and metadata.name not in kept:
            with suppress(errors.NotFound, errors.Conflict):
                await client.delete(Service, metadata.name, metadata.namespace, uid=metadata.uid)


class HttpsNames:
    """Manages the HTTPS hostnames of the project in the current directory.

    Failures only cause a warning, because the plain HTTP URLs still work.
    """

    def __init__(self, context: Context, client: Client) -> None:
        self._context = context
        self._client = client
        self._desired: dict[Key, _Desired] = {}
        self._unwritten: set[Key] = set()
        self._names: dict[Key, list[DevName]] = {}
        self._urls: dict[str, str] = {}
        """The URLs that have been printed, keyed by hostname."""
        self._ports: HttpsPorts | None = None
        self._is_trusted = False
        self._next_attempt = 0.0
        self._next_recheck = 0.0
        self._failing_since = -math.inf
        self._failed_at = -math.inf
        self._has_warned = False

    @cached_property
    def _origin(self) -> Origin:
        return Origin(Path.cwd(), self._context.current_namespace())

    @cached_property
    def _project(self) -> str:
        return project_id(*self._origin)

    def expect(self, ports: Mapping[Key, Sequence[WebPort]]) -> None:
        """Set the Service ports that need HTTPS hostnames. The Services do not have to exist yet."""
        self._desired = {key: _Desired(ports[key]) for key in ports}
        self._names = {key: names for key, names in self._names.items() if key in ports}
        self._unwritten = set(ports)
        self._next_attempt = 0.0

    def expect_container(self, service: str, address: str, ports: Sequence[WebPort]) -> Key:
        """Request HTTPS hostnames for a Compose container, and return the key of the Service that will point to it."""
        key = Key("Service", self._origin.namespace, self._alias_name(service))
        desired = _Desired(ports, address)
        if self._desired.get(key) != desired:
            self._desired[key] = desired
            self._unwritten.add(key)
        return key

    def keep_containers(self, services: Collection[str]) -> None:
        """Remove the HTTPS hostnames of all Compose services that are not in ``services``."""
        kept = {self._alias_name(service) for service in services}
        self._desired = {key: value for key, value in self._desired.items() if key.name in kept}
        self._unwritten = {*self._desired}
        with suppress(errors.ApiError):  # the engine works without the cluster
            run_blocking(delete_aliases(self._client, self._project, kept))

    def add_urls(self, status: ServiceStatus, plain: Sequence[str], keys: Collection[Key]) -> None:
        """Set ``status.urls`` to the ``plain`` URLs plus the HTTPS URLs of the Services in ``keys``.

        The HTTPS URLs come first if their certificates are trusted.
        """
        urls = []
        for key in keys:
            for name in self._names.get(key, ()):
                if name.host in self._urls:
                    urls.append(self._urls[name.host])
        if self._is_trusted:
            status.urls = [*urls, *plain]
            status.untrusted_urls = ()
        else:
            status.urls = [*plain, *urls]
            status.untrusted_urls = urls

    def poll(self, ready: Mapping[Key, str]) -> None:
        """Write pending hostnames to the cluster, and print any new URLs of ready Services.

        ``ready`` maps each ready Service to the label to print before its URLs.
        """
        if time.monotonic() < self._next_attempt:
            return
        try:
            if self._unwritten:
                run_blocking(self._write_all())
            for key, subject in ready.items():
                for name in self._names.get(key, ()):
                    self._announce(name.host, subject)
        except (Unreachable, errors.ApiError, CtlError, OSError) as err:
            self._note_failure(err)

    def _note_failure(self, err: Exception) -> None:
        """Schedule a retry. If the failures persist, warn once and retry less often."""
        now = time.monotonic()
        if now - self._failed_at > RECHECK_S:  # this is the start of a new series of failures
            self._failing_since = now
        if now - self._failing_since > URL_TIMEOUT_S and not self._has_warned:
            message = f"the HTTPS URLs do not work: {err}"
            if isinstance(err, Unreachable):
                message += ". If knarr was upgraded, run 'ctl upgrade'."
            warn(message)
            self._has_warned = True
        delay_s = CHECK_S if self._has_warned else RETRY_S
        self._failed_at = now
        self._next_attempt = now + delay_s

    def _announce(self, host: str, subject: str) -> None:
        """Print the URL for ``host`` if it is new. If the HTTPS port changes, all URLs are printed again."""
        if host in self._urls and time.monotonic() < self._next_recheck:
            return
        self._ports = self._ports or HttpsPorts(self._context.layout)
        url = https_url(host, self._ports.find(host))
        is_first = not self._urls
        self._next_recheck = time.monotonic() + RECHECK_S
        self._is_trusted = is_trusted(self._ports.ca.pem)
        if self._urls.get(host, url) != url:
            self._urls.clear()
        if host not in self._urls:
            self._urls[host] = url
            report_progress(f"{subject}: {url}")
        if not is_first:
            return
        if outdated := describe_outdated(self._ports.ca, read_record()):
            warn(f"{outdated}; {REMEDY}")
        elif not self._is_trusted:
            report_progress(UNTRUSTED)

    async def _write_all(self) -> None:
        """Write the hostnames to the Services, and repeat until the chosen domain stops changing.

        Two projects may choose the same domain at once. Both check again after writing, so at most one project keeps
        the domain.
        """
        observed = await self._observe()
        written_domain = ""
        while observed.domain != written_domain:
            has_changed = await self._write(observed)
            if not has_changed:
                break
            written_domain = observed.domain
            observed = await self._observe()
        self._names = {}
        self._unwritten = set()
        for key, desired in self._desired.items():
            live = observed.services.get(key)
            if live is None and desired.ports:
                self._unwritten.add(key)
            elif live is not None and self._is_own(live):
                self._names[key] = names_of(live)
        if self._unwritten:  # helm has not created them yet
            self._next_attempt = time.monotonic() + CHECK_S

    async def _observe(self) -> _Observed:
        service_list = await self._client.list(Service)
        ingress_list = await self._client.list(Ingress)
        services = {}
        own: set[str] = set()
        taken: set[str] = set()
        for service in service_list.items:
            key = Key("Service", service.metadata.namespace, service.metadata.name)
            services[key] = service
            domains = {name.domain for name in names_of(service)}
            if self._is_own(service):
                own |= domains
            else:
                taken |= domains
        for ingress in ingress_list.items:
            taken |= {rule.host.lower().partition(".")[2] for rule in ingress.spec.rules}
        suffix = image_owner(self._project)
        domain = choose_domain(self._origin.directory, self._origin.namespace, suffix, own, taken)
        return _Observed(services, domain)

    async def _write(self, observed: _Observed) -> bool:
        """Create or update the Services that hold the hostnames. Return whether anything changed."""
        has_changed = False
        for key, (ports, address) in self._desired.items():
            names = [port.named(observed.domain) for port in ports]
            live = observed.services.get(key)
            if live is None and address and names:
                await self._client.create(self._alias(key, address, names))
                has_changed = True
            elif live is not None and self._needs_update(live, address, names):
                await self._update(live, address, names)
                has_changed = True
        return has_changed

    def _needs_update(self, live: Service, address: str, names: Sequence[DevName]) -> bool:
        # A Service of another owner stays as it is, since --down would not remove the names.
        if not self._is_own(live):
            return False
        has_moved = address != "" and live.spec.externalName != address
        return has_moved or names_of(live) != names

    async def _update(self, live: Service, address: str, names: Sequence[DevName]) -> None:
        annotation = format_names(names) if names or address else None
        patch: dict[str, object] = {"metadata": {"annotations": {ANNOTATION: annotation}}}
        if address:
            patch["spec"] = {"externalName": address}
        await self._client.patch(Service, live.metadata.name, patch, live.metadata.namespace)

    def _alias(self, key: Key, address: str, names: Sequence[DevName]) -> Service:
        metadata = {
            "name": key.name,
            "namespace": key.namespace,
            "labels": {PROJECT: self._project},
            "annotations": {ORIGIN: self._origin.annotation(), ANNOTATION: format_names(names)},
        }
        spec = {"type": "ExternalName", "externalName": address}
        return Service(metadata=metadata, spec=spec)

    def _alias_name(self, service: str) -> str:
        return f"{object_name(service)[:54]}-{image_owner(self._project)}"

    def _is_own(self, service: Service) -> bool:
        return service.metadata.labels.get(PROJECT) == self._project
