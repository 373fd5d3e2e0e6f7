"""Reads Services and EndpointSlices from a YAML file (``--services``), to run the proxy without an API server."""

import asyncio
import fcntl
import logging
import os
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from knarr.control.api import meta
from knarr.control.api.codec import DecodeError, from_yaml_documents
from knarr.formats.text import decode_source
from knarr.linux.constants import DN_CREATE, DN_DELETE, DN_MODIFY, DN_MULTISHOT, DN_RENAME, F_NOTIFY
from knarr.protos.k8s.core_v1_pb2 import Endpoints, Service
from knarr.protos.k8s.discovery_v1_pb2 import EndpointSlice
from knarr.proxy.planning.services import Listener, plan_listeners, service_of

log = logging.getLogger(__name__)

KINDS = (Service, EndpointSlice, Endpoints)


class ManifestError(ValueError):
    """The manifest file cannot be read or is invalid."""


def read_listeners(path: Path, node: str) -> dict[str, list[Listener]]:
    """The listeners of every service in the file, by ``namespace/name``. Raises ManifestError."""
    try:
        objects = from_yaml_documents(decode_source(path.read_bytes()))
    except OSError as err:
        raise ManifestError(f"cannot read {path}: {err.strerror}") from err
    except (DecodeError, UnicodeDecodeError) as err:
        raise ManifestError(f"{path}: {err}") from err
    for obj in objects:
        if not isinstance(obj, KINDS):
            raise ManifestError(f"{path}: {meta.describe(obj)}: only Service, EndpointSlice and Endpoints belong here")
        obj.metadata.namespace = obj.metadata.namespace or "default"
    return _plan(objects, node)


def _plan(objects: list[Any], node: str) -> dict[str, list[Listener]]:
    slices: dict[str, list[EndpointSlice]] = {}
    for obj in objects:
        if isinstance(obj, EndpointSlice):
            slices.setdefault(service_of(obj), []).append(obj)
    endpoints = {meta.key(obj): obj for obj in objects if isinstance(obj, Endpoints)}
    services = {meta.key(obj): obj for obj in objects if isinstance(obj, Service)}
    return {
        key: plan_listeners(service, slices.get(key, []), endpoints.get(key), node) for key, service in services.items()
    }


@asynccontextmanager
async def changes(path: Path) -> AsyncIterator[asyncio.Event]:
    """Yield an event that is set on SIGHUP and whenever the file may have changed. The caller must clear it.

    The whole directory is watched (F_NOTIFY in fcntl(2)), so it does not matter if an editor replaces the file. On
    network file systems, only SIGHUP works.
    """
    changed = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGHUP, signal.SIGIO):
        loop.add_signal_handler(number, changed.set)
    directory = os.open(path.absolute().parent, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        events = DN_MODIFY | DN_CREATE | DN_RENAME | DN_DELETE | DN_MULTISHOT
        try:
            fcntl.fcntl(directory, F_NOTIFY, events)
        except OSError as err:
            log.warning(
                "cannot watch the file: it is read again on SIGHUP only",
                extra={"file": str(path), "cause": err.strerror},
            )
        yield changed
    finally:
        os.close(directory)  # first: SIGIO has no handler after the next line
        for number in (signal.SIGHUP, signal.SIGIO):
            loop.remove_signal_handler(number)
