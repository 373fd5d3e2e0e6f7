"""Lists what ``ctl dev`` has deployed. Most Compose commands load this module, so it imports nothing of ``ctl dev``."""

from contextlib import ExitStack
from typing import Any, NamedTuple

from knarr.containers.dev_projects import PROJECT_LABEL
from knarr.control.client import Client, errors
from knarr.ctl.client.context import Context
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.markers import PART_OF
from knarr.ctl.projects.names import object_name
from knarr.protos.k8s.apps_v1_pb2 import Deployment
from knarr.protos.k8s.batch_v1_pb2 import Job
from knarr.protos.k8s.core_v1_pb2 import PersistentVolumeClaim
from knarr.rpc.blocking_client import run_blocking


class Listing(NamedTuple):
    """A client of the local cluster, and the Deployments, Jobs and claims of all projects of ``ctl dev``."""

    client: Client
    objects: list[Any]

    def has_workloads(self, name: str) -> bool:
        """Return whether any project with this name has a Deployment or a Job."""
        workloads = [obj for obj in self.objects if not isinstance(obj, PersistentVolumeClaim)]
        return any(obj.metadata.labels.get(PART_OF) == object_name(name) for obj in workloads)


def list_deployed(context: Context, cleanup: ExitStack) -> Listing | None:
    """List the objects of ``ctl dev``, or return None if the local cluster is stopped or not selected.

    The returned API client stays open until ``cleanup`` is closed.
    """
    try:
        if context.server or not context.is_own_cluster():
            return None
        client = context.client(blocking=True)
        cleanup.callback(lambda: run_blocking(client.aclose()))
        kinds: tuple[Any, ...] = (Deployment, Job, PersistentVolumeClaim)
        pages = [run_blocking(client.list(kind, label_selector=PROJECT_LABEL)) for kind in kinds]
    except CtlError, errors.ApiError, OSError:
        return None
    return Listing(client, [obj for page in pages for obj in page.items])
