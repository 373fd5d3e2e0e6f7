"""Assigns HTTPS hostnames to a project's services, and prints each URL once it works.

The hostnames are stored in a Service annotation, which the cluster's proxy reads. They therefore keep working after
``ctl dev`` exits, and disappear with the Service. A Compose container has no Service, so it gets an "alias", which is
an ExternalName Service that points to the container (see ``knarr/containers/container_hosts.py``).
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
from knarr.ctl.client.advice import suggest
from knarr.ctl.client.context import Context
from knarr.ctl.client.urls.browser import HttpUrl
from knarr.ctl.client.urls.https import HttpsPorts, https_url
from knarr.ctl.client.urls.reach import Unreachable
from knarr.ctl.dev.plan.https_names import WebPort, choose_domain
from knarr.ctl.dev.project.documents import PROJECT, Key
from knarr.ctl.dev.targets.status import CHECK_S, URL_TIMEOUT_S, ServiceStatus
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.trust.record import is_trusted, read_record
from knarr.ctl.local.trust.replacement import REMEDY, describe_outdated
from knarr.ctl.projects.names import object_name
from knarr.ctl.projects.origin import ORIGIN, Origin, image_owner, project_id
from knarr.ctl.projects.progress import report_progress, warn
from knarr.protos.k8s.core_v1_pb2 import Service
from knarr.protos.k8s.networking_v1_pb2 import Ingress
from knarr.rpc.blocking_client import run_blocking

RETRY_S = 0.2
RECHECK_S = 5.0
"""How often to check that no other program has taken the preferred HTTPS port."""
UNTRUSTED = "Browsers and curl accept the HTTPS URLs after you have run '{command}' once."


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


class _RetryTimer:
    """Decides when to make the next attempt, and warns if attempts keep failing."""

    def __init__(self) -> None:
        self.next_attempt = 0.0
        self._failing_since = -math.inf
        self._failed_at = -math.inf
        self._has_warned = False

    def record_failure(self, err: Exception) -> None:
        """Schedule a retry. If the failures persist, warn once and retry less often."""
        now = time.monotonic()
        if now - self._failed_at > RECHECK_S:  # this is the start of a new series of failures
            self._failing_since = now
        if now - self._failing_since > URL_TIMEOUT_S and not self._has_warned:
            message = f"the HTTPS URLs do not work: {err}"
            if isinstance(err, Unreachable):
                message += f". If knarr was upgraded, run '{suggest('ctl upgrade')}'."
            warn(message)
            self._has_warned = True
        delay_s = CHECK_S if self._has_warned else RETRY_S
        self._failed_at = now
        self.next_attempt = now + delay_s


class _UrlPrinter:
    """Checks that HTTPS URLs work, and prints each URL once."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._ports: HttpsPorts | None = None
        self._next_recheck = 0.0
        self.urls: dict[str, str] = {}
        """The URLs that have been printed, keyed by hostname."""
        self.is_trusted = False

    def announce(self, host: str, subject: str) -> None:
        """Print the URL for ``host`` if it is new. If the HTTPS port changes, all URLs are printed again."""
        if host in self.urls and time.monotonic() < self._next_recheck:
            return
        self._ports = self._ports or HttpsPorts(self._context.layout)
        url = https_url(host, self._ports.find(host))
        is_first = not self.urls
        self._next_recheck = time.monotonic() + RECHECK_S
        self.is_trusted = is_trusted(self._ports.ca.pem)
        if self.urls.get(host, url) != url:
            self.urls.clear()
        if host not in self.urls:
            self.urls[host] = url
            report_progress(f"{subject}: {url}")
        if not is_first:
            return
        if outdated := describe_outdated(self._ports.ca, read_record()):
            warn(f"{outdated}; {REMEDY}")
        elif not self.is_trusted:
            report_progress(UNTRUSTED.format(command=suggest("ctl trust")))


class _ServiceWriter:
    """Chooses the project's domain, and stores its HTTPS hostnames in the cluster's Services."""

    def __init__(self, context: Context, client: Client) -> None:
        self._context = context
        self._client = client

    @cached_property
    def _origin(self) -> Origin:
        return Origin(Path.cwd(), self._context.current_namespace())

    @cached_property
    def project(self) -> str:
        return project_id(*self._origin)

    def alias_key(self, service: str) -> Key:
        """Return the key of the ExternalName Service that points to a Compose service's container."""
        name = f"{object_name(service)[:54]}-{image_owner(self.project)}"
        return Key("Service", self._origin.namespace, name)

    def owns(self, service: Service) -> bool:
        return service.metadata.labels.get(PROJECT) == self.project

    async def write_all(self, desired: Mapping[Key, _Desired]) -> dict[Key, Service]:
        """Write the hostnames until the chosen domain stops changing, and return all Services in the cluster.

        Two projects may choose the same domain at once. Both check again after writing, so at most one project keeps
        the domain.
        """
        observed = await self._observe()
        written_domain = ""
        while observed.domain != written_domain:
            has_changed = await self._write(desired, observed)
            if not has_changed:
                break
            written_domain = observed.domain
            observed = await self._observe()
        return observed.services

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
            if self.owns(service):
                own |= domains
            else:
                taken |= domains
        for ingress in ingress_list.items:
            taken |= {rule.host.lower().partition(".")[2] for rule in ingress.spec.rules}
        suffix = image_owner(self.project)
        domain = choose_domain(self._origin.directory, self._origin.namespace, suffix, own, taken)
        return _Observed(services, domain)

    async def _write(self, desired: Mapping[Key, _Desired], observed: _Observed) -> bool:
        """Create or update the Services that hold the hostnames. Return whether anything changed."""
        has_changed = False
        for key, (ports, address) in desired.items():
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
        if not self.owns(live):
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
            "labels": {PROJECT: self.project},
            "annotations": {ORIGIN: self._origin.annotation(), ANNOTATION: format_names(names)},
        }
        spec = {"type": "ExternalName", "externalName": address}
        return Service(metadata=metadata, spec=spec)


class HttpsNames:
    """Manages the HTTPS hostnames of the project in the current directory.

    Failures only cause a warning, because the plain HTTP URLs still work.
    """

    def __init__(self, context: Context, client: Client) -> None:
        self._client = client
        self._writer = _ServiceWriter(context, client)
        self._printer = _UrlPrinter(context)
        self._timer = _RetryTimer()
        self._desired: dict[Key, _Desired] = {}
        self._unwritten: set[Key] = set()
        self._names: dict[Key, list[DevName]] = {}

    def expect(self, ports: Mapping[Key, Sequence[WebPort]]) -> None:
        """Set the Service ports that need HTTPS hostnames. The Services do not have to exist yet."""
        self._desired = {key: _Desired(ports[key]) for key in ports}
        self._names = {key: names for key, names in self._names.items() if key in ports}
        self._unwritten = set(ports)
        self._timer.next_attempt = 0.0

    def expect_container(self, service: str, address: str, ports: Sequence[WebPort]) -> Key:
        """Request HTTPS hostnames for a Compose container, and return the key of the Service that will point to it."""
        key = self._writer.alias_key(service)
        desired = _Desired(ports, address)
        if self._desired.get(key) != desired:
            self._desired[key] = desired
            self._unwritten.add(key)
        return key

    def keep_containers(self, services: Collection[str]) -> None:
        """Remove the HTTPS hostnames of all Compose services that are not in ``services``."""
        kept = {self._writer.alias_key(service).name for service in services}
        self._desired = {key: value for key, value in self._desired.items() if key.name in kept}
        self._unwritten = {*self._desired}
        with suppress(errors.ApiError):  # the engine works without the cluster
            run_blocking(delete_aliases(self._client, self._writer.project, kept))

    def add_urls(self, status: ServiceStatus, plain: Sequence[str], keys: Collection[Key]) -> None:
        """Set ``status.urls`` to the ``plain`` URLs plus the HTTPS URLs of the Services in ``keys``.

        The HTTPS URLs come first if their certificates are trusted.
        """
        urls = []
        for key in keys:
            for name in self._names.get(key, ()):
                if url := self._printer.urls.get(name.host):
                    ports = self._desired[key].ports if key in self._desired else ()
                    is_http = any(port.is_http and port.port == name.port for port in ports)
                    urls.append(HttpUrl(url) if is_http else url)
        if self._printer.is_trusted:
            status.urls = [*urls, *plain]
            status.untrusted_urls = ()
        else:
            status.urls = [*plain, *urls]
            status.untrusted_urls = urls

    def poll(self, ready: Mapping[Key, str]) -> None:
        """Write pending hostnames to the cluster, and print any new URLs of ready Services.

        ``ready`` maps each ready Service to the label to print before its URLs.
        """
        if time.monotonic() < self._timer.next_attempt:
            return
        try:
            if self._unwritten:
                self._write_names()
            for key, subject in ready.items():
                for name in self._names.get(key, ()):
                    self._printer.announce(name.host, subject)
        except (Unreachable, errors.ApiError, CtlError, OSError) as err:
            self._timer.record_failure(err)

    def _write_names(self) -> None:
        services = run_blocking(self._writer.write_all(self._desired))
        self._names = {}
        self._unwritten = set()
        for key, desired in self._desired.items():
            live = services.get(key)
            if live is None and desired.ports:
                self._unwritten.add(key)
            elif live is not None and self._writer.owns(live):
                self._names[key] = names_of(live)
        if self._unwritten:  # helm has not created them yet
            self._timer.next_attempt = time.monotonic() + CHECK_S
