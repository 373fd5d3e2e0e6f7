"""Finds a project that ``ctl dev`` runs on the engine under a name that differs from its Compose name.

The engine has no namespaces, so ``ctl dev -n staging`` renames the project "shop" to "shop-staging".
"""

from pathlib import Path

from knarr.containers.dev_projects import PROJECT_LABEL
from knarr.ctl.client.engine.api import Client
from knarr.ctl.projects.compose import labels
from knarr.ctl.projects.engine.containers import containers_of
lazy from knarr.ctl.projects.origin import project_id


def exists_on_engine(client: Client, name: str) -> bool:
    """Return whether the project ``name`` has containers or volumes on the engine."""
    return bool(containers_of(client, name) or client.list_volumes(filters={"label": [f"{labels.PROJECT}={name}"]}))


def running_projects(client: Client, directory: Path) -> dict[str, str]:
    """Map each Compose project name under which ``ctl dev`` runs ``directory`` to its ``ctl dev`` project ID."""
    found = client.list_containers(filters={"label": [PROJECT_LABEL, f"{labels.DIRECTORY}={directory}"]})
    return {container["Labels"][labels.PROJECT]: container["Labels"][PROJECT_LABEL] for container in found}


def name_with_namespace(client: Client, name: str, directory: Path) -> str:
    """Return ``NAME-NAMESPACE`` if the project runs on the engine only under such a name, or else an empty string."""
    running = running_projects(client, directory)
    if len(running) != 1 or exists_on_engine(client, name):
        return ""
    [(other, identity)] = running.items()
    # The ID tells the project shop in the namespace test from a project that is itself named shop-test.
    namespace = other.removeprefix(f"{name}-")
    is_same = namespace != other and any(
        project_id(path, namespace) == identity for path in (directory, *directory.parents)
    )
    return other if is_same else ""
