"""Gives the services of a project their HTTPS names, and prints each URL once it works.

A name is an annotation of a Service, which the proxy serves. So it works after Ctrl-C, and goes away with the Service.
A container of the engine has no Service, so it gets an alias: a Service of the type ExternalName, with its address.
"""

import math
import time
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from pathlib import Path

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
from knarr.ctl.local.trust.record import is_trusted
from knarr.ctl.projects.names import object_name
from knarr.ctl.projects.progress import report_progress, warn
from knarr.protos.k8s.core_v1_pb2 import Service
from knarr.protos.k8s.networking_v1_pb2 import Ingress
from knarr.rpc.blocking_client import run_blocking

RETRY_S = 0.2
RECHECK_S = 5.0
"""How often to check that no other program has taken the preferred port."""
UNTRUSTED = "Browsers and curl accept the HTTPS URLs after you have run 'ctl trust' once."


def is_alias(service: Service, project: str) -> bool:
    """Whether ``ctl dev`` has created a Service for a container of this project. Pure."""
    is_own = service.metadata.labels.get(PROJECT) == project
    return is_own and service.spec.type == "ExternalName" and ANNOTATION in service.metadata.annotations


async def delete_aliases(client: Client, project: str, kept: Collection[str] = ()) -> None:
    """Delete the project's aliases, except for those with the ``kept`` names. Raises ApiError."""
    for service in (await client.list(Service, label_selector=f"{PROJECT}={project}")).items:
        metadata = service.metadata
        if is_alias(service, project) and metadata.name not in kept:
            with suppress(errors.NotFound, errors.Conflict):
                await client.delete(Service, metadata.name, metadata.namespace, uid=metadata.uid)


class HttpsNames:
    """The names of the project in the current directory. A failure is only a warning, since the plain URLs work."""

    def __init__(self, context: Context, client: Client) -> None:
        self._context, self._client = context, client
        self._desired: dict[Key, tuple[Sequence[WebPort], str]] = {}
        """The ports of each Service, and for an alias its address."""
        self._unwritten: set[Key] = set()
        self._names: dict[Key, list[DevName]] = {}
        self._urls: dict[str, str] = {}
        """By hostname, those that have been printed."""
        self._ports: HttpsPorts | None = None
        self._is_trusted = False
        self._next_attempt = self._next_recheck = 0.0
        self._failing_since = self._failed_at = -math.inf
        self._has_warned = False

    @cached_property
    def _origin(self) -> Origin:
        return Origin(Path.cwd(), self._context.current_namespace())

    @cached_property
    def _project(self) -> str:
        return project_id(*self._origin)

    def expect(self, ports: Mapping[Key, Sequence[WebPort]]) -> None:
        """Name these Services, which have just been applied or will be soon."""
        self._desired = {key: (ports[key], "") for key in ports}
        self._names = {key: names for key, names in self._names.items() if key in ports}
        self._unwritten, self._next_attempt = {*ports}, 0.0

    def expect_container(self, service: str, address: str, ports: Sequence[WebPort]) -> Key:
        """Name a service of the engine, and return the key of its alias."""
        key = Key("Service", self._origin.namespace, self._alias_name(service))
        if self._desired.get(key) != (ports, address):
            self._desired[key] = ports, address
            self._unwritten.add(key)
        return key

    def keep_containers(self, services: Collection[str]) -> None:
        """Remove the names of all other services of the engine."""
        kept = {*map(self._alias_name, services)}
        self._desired = {key: value for key, value in self._desired.items() if key.name in kept}
        self._unwritten = {*self._desired}
        with suppress(errors.ApiError):  # the engine works without the cluster
            run_blocking(delete_aliases(self._client, self._project, kept))

    def add_urls(self, status: ServiceStatus, plain: Sequence[str], keys: Collection[Key]) -> None:
        """Set the URLs of a service: the ``plain`` ones, and those of its Services, first if they are trusted."""
        hosts = (name.host for key in keys for name in self._names.get(key, ()))
        urls = [self._urls[host] for host in hosts if host in self._urls]
        status.urls = [*urls, *plain] if self._is_trusted else [*plain, *urls]
        status.untrusted_urls = () if self._is_trusted else urls

    def poll(self, ready: Mapping[Key, str]) -> None:
        """Write the names, and print the new URLs of the ``ready`` Services, each after the given subject."""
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
        """Try again soon at first, and after one warning at a slow pace."""
        now = time.monotonic()
        if now - self._failed_at > RECHECK_S:  # the previous failure is no part of this one
            self._failing_since = now
        if now - self._failing_since > URL_TIMEOUT_S and not self._has_warned:
            remedy = ". If knarr was upgraded, run 'ctl upgrade'." if isinstance(err, Unreachable) else ""
            warn(f"the HTTPS URLs do not work: {err}{remedy}")
            self._has_warned = True
        self._failed_at, self._next_attempt = now, now + (CHECK_S if self._has_warned else RETRY_S)

    def _announce(self, host: str, subject: str) -> None:
        """Print a URL if it is new. If its port has changed, all URLs are new."""
        if host in self._urls and time.monotonic() < self._next_recheck:
            return
        self._ports = self._ports or HttpsPorts(self._context.layout)
        url, is_first = https_url(host, self._ports.find(host)), not self._urls
        self._next_recheck = time.monotonic() + RECHECK_S
        self._is_trusted = is_trusted(self._ports.pem)
        if self._urls.get(host, url) != url:
            self._urls.clear()
        if host not in self._urls:
            self._urls[host] = url
            report_progress(f"{subject}: {url}")
        if is_first and not self._is_trusted:
            report_progress(UNTRUSTED)

    async def _write_all(self) -> None:
        """Two projects may choose a domain at once. Each looks again after its writes, so at most one keeps it."""
        services, domain = await self._observe()
        written = ""
        while domain != written and await self._write(services, domain):
            written = domain
            services, domain = await self._observe()
        existing = (key for key in self._desired if key in services)
        self._names = {key: names_of(services[key]) for key in existing if self._is_own(services[key])}
        self._unwritten = {key for key, (ports, _) in self._desired.items() if ports and key not in services}
        if self._unwritten:  # helm has not created them yet
            self._next_attempt = time.monotonic() + CHECK_S

    async def _observe(self) -> tuple[dict[Key, Service], str]:
        """All Services, and the project's domain."""
        services = (await self._client.list(Service)).items
        ingresses = (await self._client.list(Ingress)).items
        own = {name.domain for item in services if self._is_own(item) for name in names_of(item)}
        taken = {name.domain for item in services if not self._is_own(item) for name in names_of(item)}
        taken |= {rule.host.lower().partition(".")[2] for ingress in ingresses for rule in ingress.spec.rules}
        domain = choose_domain(*self._origin, image_owner(self._project), own, taken)
        return {Key("Service", item.metadata.namespace, item.metadata.name): item for item in services}, domain

    async def _write(self, services: Mapping[Key, Service], domain: str) -> bool:
        """Bring the annotations and the aliases up to date. Returns whether any had to change."""
        has_changed = False
        for key, (ports, address) in self._desired.items():
            names, live = [port.named(domain) for port in ports], services.get(key)
            if live is None and address and names:
                await self._client.create(self._alias(key, address, names))
                has_changed = True
            elif live is not None and self._needs_update(live, address, names):
                await self._update(live, address, names)
                has_changed = True
        return has_changed

    def _needs_update(self, live: Service, address: str, names: Sequence[DevName]) -> bool:
        """A Service that the project did not create stays as it is, since ``--down`` would not remove the names."""
        return self._is_own(live) and (names_of(live) != names or (address != "" and live.spec.externalName != address))

    async def _update(self, live: Service, address: str, names: Sequence[DevName]) -> None:
        annotations = {ANNOTATION: format_names(names) if names or address else None}
        patch = {"metadata": {"annotations": annotations}, **({"spec": {"externalName": address}} if address else {})}
        await self._client.patch(Service, live.metadata.name, patch, live.metadata.namespace)

    def _alias(self, key: Key, address: str, names: Sequence[DevName]) -> Service:
        annotations = {ORIGIN: self._origin.annotation(), ANNOTATION: format_names(names)}
        metadata = {"name": key.name, "namespace": key.namespace, "labels": {PROJECT: self._project}}
        spec = {"type": "ExternalName", "externalName": address}
        return Service(metadata={**metadata, "annotations": annotations}, spec=spec)

    def _alias_name(self, service: str) -> str:
        return f"{object_name(service)[:54]}-{image_owner(self._project)}"

    def _is_own(self, service: Service) -> bool:
        return service.metadata.labels.get(PROJECT) == self._project
