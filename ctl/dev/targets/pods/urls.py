"""Prints the URLs of an application's Services and routes as soon as they work."""

import math
import time
from collections.abc import Sequence
from copy import copy
from typing import NamedTuple

from knarr.control.api.serialization.documents import Document
from knarr.control.client import Client, errors
from knarr.ctl.client.context import Context
from knarr.ctl.client.urls.lookup import object_urls
from knarr.ctl.client.urls.model import NeedsPortForwardError
from knarr.ctl.dev.plan.exposure import ROUTES, exposed_objects
from knarr.ctl.dev.plan.https_names import web_ports
from knarr.ctl.dev.project.documents import Key, key_of
from knarr.ctl.dev.targets.https import HttpsNames
from knarr.ctl.dev.targets.status import CHECK_S, URL_TIMEOUT_S, ServiceStatus
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.progress import report_progress
from knarr.protos.k8s.core_v1_pb2 import Pod
from knarr.rpc.blocking_client import run_blocking

URL_CHECK_S = 0.3


class Health(NamedTuple):
    """The state of the application as a whole, which decides how long to wait for a URL."""

    ready_pods: Sequence[Pod]
    has_ready: bool
    has_failed: bool
    is_outdated: bool
    is_settled: bool
    """Whether no server will become ready by itself."""


class Urls:
    """The URLs of the exposed objects, and the HTTPS names of all Services. ``announce`` raises ApiError."""

    def __init__(self, context: Context, client: Client) -> None:
        self._context = context
        self._https = HttpsNames(context, client)
        self._services: dict[Key, Document] = {}
        self._exposed: dict[Key, Document] = {}
        self._unannounced: dict[Key, float | None] = {}
        """The objects whose URLs are still to be printed, and when to stop waiting for them."""
        self._urls: dict[Key, list[str]] = {}
        self._next_check = 0.0

    @property
    def is_due(self) -> bool:
        """Whether it is time to call ``announce``."""
        return bool(self._unannounced) and time.monotonic() >= self._next_check

    def expect(self, documents: Sequence[Document]) -> None:
        """Follow the objects that have just been applied."""
        exposed = {key_of(document): document for document in exposed_objects(documents)}
        changed = [key for key in exposed if key in self._unannounced or exposed[key] != self._exposed.get(key)]
        self._exposed, self._unannounced = exposed, dict.fromkeys(changed)
        ports = web_ports(documents)
        self._services = {key_of(document): document for document in documents if key_of(document) in ports}
        self._https.expect(ports)

    def add_to(self, workload: ServiceStatus, pods: Sequence[Pod]) -> None:
        """Give a workload the printed URLs that lead to it."""
        services = [key for key, document in self._exposed.items() if _serves(document, pods)]
        routes = [key for key, document in self._exposed.items() if _routes_to(document, workload.name)]
        plain = [url for key in (*services, *routes) for url in self._urls.get(key, ())]
        named = [key for key, document in self._services.items() if _serves(document, pods)]
        self._https.add_urls(workload, plain, named)

    def announce_https(self, ready_pods: Sequence[Pod]) -> None:
        """Print the HTTPS URLs that have begun to work, each after the plain one of its Service."""
        ready = (key for key, document in self._services.items() if _serves(document, ready_pods))
        self._https.poll({key: str(key) for key in ready if self._unannounced.get(key, math.inf) == math.inf})

    def announce(self, health: Health) -> None:
        """Print the URLs that have begun to work."""
        for key in [*self._unannounced]:
            if health.is_settled or _serves(self._exposed[key], health.ready_pods):
                self._announce(key, health)
        is_failing = health.has_failed or math.inf in self._unannounced.values()
        self._next_check = time.monotonic() + (CHECK_S if is_failing else URL_CHECK_S)

    def _announce(self, key: Key, health: Health) -> None:
        """Print the URLs of an object as soon as they work, or the reason why they do not."""
        context, now = copy(self._context), time.monotonic()
        context.namespace = key.namespace
        deadline = self._unannounced[key] = self._unannounced[key] or now + URL_TIMEOUT_S
        is_explained = health.is_outdated or health.has_failed
        problems: list[str] = []
        try:
            urls = run_blocking(object_urls(context, [str(key)], True, 0, problems.append))
        except (CtlError, errors.NotFound) as err:
            if is_explained:
                self._unannounced[key] = None  # the cause is known: wait for it to end
            elif isinstance(err, NeedsPortForwardError):  # it will never have a URL
                report_progress(f"Warning: {err}")
                del self._unannounced[key]
            elif now > deadline:
                report_progress(f"Warning: {err}")
                self._unannounced[key] = math.inf  # keep trying, without another warning
            return
        if problems and key.kind in ROUTES:  # a route has its URL before its backends have endpoints
            if is_explained and not health.has_ready:
                self._unannounced[key] = None
                return
            if not is_explained and now < deadline < math.inf:
                return
        for problem in () if is_explained and key.kind in ROUTES else problems:
            report_progress(f"Warning: {problem}")
        del self._unannounced[key]
        self._urls[key] = [*dict.fromkeys(map(str, urls))]
        for text in self._urls[key]:
            report_progress(f"{key}: {text}")
        for note in dict.fromkeys(note for url in urls for note in url.notes()):
            report_progress(note)


def _serves(document: Document, pods: Sequence[Pod]) -> bool:
    """Whether the document is a Service for one of the pods."""
    selector = (document.get("spec") or {}).get("selector") if document["kind"] == "Service" else None
    return bool(selector) and any((selector or {}).items() <= {**pod.metadata.labels}.items() for pod in pods)


def _routes_to(value: object, service: str) -> bool:
    """Whether a backend of an Ingress or a route has this name. A Service usually has the name of its workload."""
    if isinstance(value, list):
        return any(_routes_to(item, service) for item in value)
    if not isinstance(value, dict):
        return False
    backends = [value.get("service"), *(value.get("backendRefs") or ())]
    is_backend = any(isinstance(backend, dict) and backend.get("name") == service for backend in backends)
    return is_backend or _routes_to([value[key] for key in value.keys() - {"metadata"}], service)
