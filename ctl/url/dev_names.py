"""``ctl url --https``: finds the HTTPS names that ``ctl dev`` has given a service, and waits until they are served."""

import time
from collections.abc import Iterable

from knarr.control.api.networking.dev_names import DevName, names_of
from knarr.ctl.client.advice import for_cluster
from knarr.ctl.client.context import Context
from knarr.ctl.client.local_cluster import local_state_dir
from knarr.ctl.client.urls.https import HttpsPorts, https_url
from knarr.ctl.client.urls.lookup import POLL_S
from knarr.ctl.client.urls.reach import Unreachable
from knarr.ctl.lib.errors import fail
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.settings_file import read_settings
from knarr.protos.k8s.core_v1_pb2 import Service


def select_names(services: Iterable[Service], name: str) -> list[DevName]:
    """Return the HTTPS host names of the Service that matches ``name``, either by its name or by a host name prefix.

    Raises CtlError if several Services match.
    """
    found = []
    for service in services:
        names = names_of(service)
        if not names:
            continue
        has_host = any(f"{item.host}.".startswith(f"{name}.") for item in names)
        if service.metadata.name == name or has_host:
            found.append(names)
    if len(found) > 1:
        fail(f"several projects have a service {name}: specify {' or '.join(names[0].host for names in found)}")
    names = found[0] if found else []
    return sorted(names, key=lambda item: not f"{item.host}.".startswith(f"{name}."))


async def https_urls(context: Context, subject: str, every: bool, timeout_s: float) -> list[str]:
    """The URLs of ``NAME`` or ``service/NAME``. Run it with ``run_blocking``. Raises CtlError, ApiError, OSError."""
    kind, _, name = subject.rpartition("/")
    if kind not in ("", "service", "services", "svc"):
        fail(f"--https needs the name of a service of 'ctl dev': for {subject}, use --all")
    state_dir = local_state_dir(context)
    if state_dir is None:
        fail("--https needs a cluster of 'ctl up' on this host, since other hosts cannot use these URLs")
    layout = Layout(state_dir)
    if layout.settings.exists() and not read_settings(layout).has_node:
        fail("only a cluster with a node serves HTTPS names: leave out --https")
    ports = HttpsPorts(layout)
    deadline = time.monotonic() + timeout_s
    async with context.client(blocking=True) as client:
        while True:
            names = select_names((await client.list(Service, context.current_namespace())).items, name)
            problem = f"no service {name} has an HTTPS name: 'ctl dev' gives one to each service with an HTTP port"
            try:
                if names:
                    shown = names if every else names[:1]
                    return [https_url(item.host, ports.find(item.host)) for item in shown]
            except Unreachable as err:
                command = for_cluster("ctl status", context)
                problem = f"{names[0].host} is not served: {err}. For details, run: {command}"
            if time.monotonic() >= deadline:
                fail(problem)
            time.sleep(POLL_S)  # noqa: ASYNC251 - the command runs without an event loop
