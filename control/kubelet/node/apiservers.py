"""Keeps the list of the cluster's API servers in a file, which all components of this host use for failover."""

import logging
from collections.abc import Collection
from pathlib import Path

from knarr.control.api.cluster.apiservers import KEY, LAN, NAME, NAMESPACE
from knarr.control.client import Client, Informer
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.storage.files import replace_file

log = logging.getLogger(__name__)


async def follow(client: Client, file: Path) -> None:
    """Keep a file up to date with the cluster's API server addresses, until canceled.

    The address range for load balancers is written to a second file, which the host's supervisor reads.
    """

    def changed(old: core.ConfigMap | None, new: core.ConfigMap | None) -> None:
        if new is not None and new.data.get(KEY):
            _write(file, new.data[KEY])
        if new is not None and LAN in new.data:
            _write(file.with_name(LAN), new.data[LAN])

    lists = Informer(client, core.ConfigMap, NAMESPACE, field_selector=f"metadata.name={NAME}")
    lists.add_handler(changed)
    await lists.run()


def move(file: Path, before: Collection[str], now: str) -> None:
    """Replace an API server's old addresses with its new address in the server list file. Raises OSError."""
    known = file.read_text().split()
    if now not in known:  # else the list is newer, and another server may have a former address
        _write(file, "".join(f"{now if server in before else server}\n" for server in known))


def _write(file: Path, text: str) -> None:
    if not file.exists() or file.read_text() != text:
        replace_file(file, text)
        log.info("a setting of the cluster has changed", extra={"file": file.name, "value": ",".join(text.split())})
