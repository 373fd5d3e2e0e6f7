"""Runs and removes the temporary containers of ``pre_start`` hooks."""

import threading
from collections.abc import Collection
from contextlib import suppress

from knarr.ctl.client.engine.api import Client
from knarr.ctl.lib.errors import CtlError, fail
from knarr.ctl.projects.compose.labels import HOOK, PROJECT, SERVICE
from knarr.ctl.projects.progress import report_output

POLL_S = 0.05


def run_to_completion(client: Client, container_id: str, service: str, index: int, cancelled: threading.Event) -> None:
    """Start a hook's container, print its output, and remove it. Raises CtlError if it fails or is canceled."""
    path = f"/containers/{container_id}"
    title = f"pre_start[{index}]"
    printer = threading.Thread(target=_print_log, args=(client, path, f"{service} {title}"), daemon=True)
    try:
        client.post(f"{path}/start")
        printer.start()
        while (state := client.inspect_container(path)["State"])["Running"]:
            if cancelled.wait(POLL_S):
                client.post(f"{path}/stop", t=1)
                fail(f"the hook {title} of {service} was interrupted")
        printer.join()
    finally:
        client.delete(path, force=True, v=True)
    if state["ExitCode"]:
        fail(f"the hook {title} of {service} exited with code {state['ExitCode']}")


def _print_log(client: Client, path: str, prefix: str) -> None:
    # The container may have been removed, or its log driver may keep no log.
    with suppress(CtlError), client.open("GET", f"{path}/logs", stdout=1, stderr=1, follow=1) as log:
        for _, data in log.frames():
            for line in data.decode(errors="replace").splitlines():
                report_output(f"{prefix} | {line}")


def remove_leftovers(client: Client, project: str, services: Collection[str] = ()) -> None:
    """Remove the hook containers of some services, or of the whole project.

    Docker Compose keeps the container of a failed hook, and ctl leaves one behind if it is killed.
    """
    for summary in client.list_containers(all=True, filters={"label": [HOOK, f"{PROJECT}={project}"]}):
        if not services or summary["Labels"].get(SERVICE) in services:
            client.delete(f"/containers/{summary['Id']}", force=True, v=True)
