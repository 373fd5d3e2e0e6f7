"""Prints the URLs of an application's Services and routes as soon as they work."""

import math
import time
from collections.abc import Mapping, Sequence
from copy import copy
from typing import NamedTuple

from knarr.control.api.serialization.documents import Document
from knarr.control.client import Client, errors
from knarr.ctl.client.context import Context
from knarr.ctl.client.urls.browser import browser_url
from knarr.ctl.client.urls.lookup import object_urls
from knarr.ctl.client.urls.model import NeedsPortForwardError, Url
from knarr.ctl.dev.plan.exposure import ROUTES, exposed_objects, local_alias
from knarr.ctl.dev.plan.https_names import web_ports
from knarr.ctl.dev.project.documents import Key, key_of, value_at
from knarr.ctl.dev.targets.https import HttpsNames
from knarr.ctl.dev.targets.remedies import explain_unserved
from knarr.ctl.dev.targets.status import CHECK_S, URL_TIMEOUT_S, ServiceStatus
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.progress import report_progress
from knarr.protos.k8s.core_v1_pb2 import Pod
from knarr.protos.k8s.networking_v1_pb2 import Ingress, IngressClass
from knarr.rpc.blocking_client import run_blocking

URL_CHECK_S = 0.3


class Health(NamedTuple):
    """The overall state of the application's workloads, used to decide how long to wait for a URL to work."""

    ready_pods: Sequence[Pod]
    has_ready: bool
    has_failed: bool
    is_outdated: bool
    is_settled: bool
    """Whether no long-running workload is still expected to become ready."""

    @property
    def explains_failure(self) -> bool:
        """Whether a failed or outdated workload already explains why a URL might not work."""
        return self.is_outdated or self.has_failed


class Urls:
    """Finds and prints the URLs of an application's Services and routes. ``announce`` raises ApiError."""

    def __init__(self, context: Context, client: Client) -> None:
        self._context = context
        self._client = client
        self._https = HttpsNames(context, client)
        self._services: dict[Key, Document] = {}
        self._exposed: dict[Key, Document] = {}
        self._unannounced: dict[Key, float | None] = {}
        """Maps each object whose URLs have not been printed to the deadline for a warning.

        None means that the wait has not started. Infinity means that the warning was already printed.
        """
        self._urls: dict[Key, dict[str, Sequence[str]]] = {}
        """The printed URLs of each object, each with the ``namespace/name`` of the Services behind it."""
        self._next_check = 0.0

    @property
    def is_due(self) -> bool:
        """Whether it is time to check the pending URLs again."""
        return bool(self._unannounced) and time.monotonic() >= self._next_check

    def expect(self, documents: Sequence[Document]) -> None:
        """Start tracking the URLs of the objects that were just applied."""
        exposed = {key_of(document): document for document in exposed_objects(documents)}
        due = [key for key in exposed if key in self._unannounced or exposed[key] != self._exposed.get(key)]
        self._exposed = exposed
        self._unannounced = dict.fromkeys(due)
        ports = web_ports(documents)
        self._services = {key_of(item): item for item in documents if key_of(item) in ports}
        self._https.expect(ports)

    def add_to(self, workload: ServiceStatus, pods: Sequence[Pod]) -> None:
        """Add the known URLs of a workload to its status."""
        services = _find_services(self._services, pods)
        own = {f"{key.namespace}/{key.name}" for key in services}
        known = (self._urls.get(key, {}) for key in self._exposed)
        plain_urls = [url for urls in known for url, backends in urls.items() if own.intersection(backends)]
        self._https.add_urls(workload, plain_urls, services)

    def announce_https(self, ready_pods: Sequence[Pod]) -> None:
        """Print newly working HTTPS URLs. A Service's plain HTTP URL is printed first."""
        awaiting_plain_url = {key for key, deadline in self._unannounced.items() if deadline != math.inf}
        services = _find_services(self._services, ready_pods)
        self._https.poll({key: str(key) for key in services if key not in awaiting_plain_url})

    def announce(self, health: Health) -> None:
        """Print the URLs that have begun to work."""
        for key in [*self._unannounced]:
            if health.is_settled or _serves(self._exposed[key], health.ready_pods):
                self._announce(key, health)
        is_failing = health.has_failed or math.inf in self._unannounced.values()
        interval_s = CHECK_S if is_failing else URL_CHECK_S
        self._next_check = time.monotonic() + interval_s

    def _announce(self, key: Key, health: Health) -> None:
        """Print an object's URLs once they work, or else explain why they do not work."""
        context = copy(self._context)
        context.namespace = key.namespace
        now = time.monotonic()
        deadline = self._unannounced[key] or now + URL_TIMEOUT_S
        self._unannounced[key] = deadline
        problems: list[str] = []
        try:
            urls = run_blocking(object_urls(context, [str(key)], True, 0, problems.append))
        except (CtlError, errors.NotFound) as err:
            self._handle_failure(key, err, health, is_overdue=now > deadline)
            return
        # A route has its URL before its backends have endpoints.
        if problems and key.kind in ROUTES:
            if health.explains_failure and not health.has_ready:
                self._unannounced[key] = None
                return
            if health.explains_failure:
                problems = []
            elif now < deadline < math.inf:
                return
        for problem in problems:
            report_progress(f"Warning: {problem}")
        del self._unannounced[key]
        self._print_urls(key, urls)

    def _handle_failure(self, key: Key, err: Exception, health: Health, is_overdue: bool) -> None:
        if health.explains_failure:
            self._unannounced[key] = None  # wait for the cause to end
        elif isinstance(err, NeedsPortForwardError):  # it will never have a URL
            report_progress(f"Warning: {err}")
            del self._unannounced[key]
        elif is_overdue:
            report_progress(f"Warning: {self._explain_ingress(key) or err}")
            self._unannounced[key] = math.inf  # keep trying, without another warning

    def _explain_ingress(self, key: Key) -> str:
        if key.kind != "Ingress":
            return ""
        try:
            ingress = run_blocking(self._client.get(Ingress, key.name, key.namespace))
        except errors.NotFound:
            return ""
        classes = run_blocking(self._client.list(IngressClass))
        return explain_unserved(ingress, classes.items)

    def _print_urls(self, key: Key, urls: Sequence[Url]) -> None:
        self._urls[key] = {browser_url(url): url.target.backends for url in urls if url.is_sufficient}
        for text in self._urls[key]:
            report_progress(f"{key}: {text}")
        for note in _explain_others(urls):
            report_progress(f"{key}: {note}")


def _explain_others(urls: Sequence[Url]) -> list[str]:
    """Return usage notes for URLs that need extra setup, unless a ``.localhost`` alias already works."""
    working = {(url.target.hostname, url.target.path) for url in urls if url.is_sufficient}
    notes = []
    for url in urls:
        has_alias = (local_alias(url.target.hostname), url.target.path) in working
        if not has_alias or url.target.method or url.target.headers:
            notes += [note.removeprefix("note: ") for note in url.notes()]
    return list(dict.fromkeys(notes))


def _find_services(documents: Mapping[Key, Document], pods: Sequence[Pod]) -> list[Key]:
    """Return the keys of the Services in ``documents`` that select any of the pods."""
    return [key for key, document in documents.items() if _serves(document, pods)]


def _serves(document: Document, pods: Sequence[Pod]) -> bool:
    """Return whether ``document`` is a Service that selects any of ``pods``."""
    selector = value_at(document, "spec", "selector")
    if document["kind"] != "Service" or not selector:
        return False
    return any(selector.items() <= dict(pod.metadata.labels).items() for pod in pods)
