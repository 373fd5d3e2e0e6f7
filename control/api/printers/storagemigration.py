"""Table cells of ``storagemigration.k8s.io``."""

from typing import TYPE_CHECKING

from knarr.control.api.meta import condition_is

if TYPE_CHECKING:
    from knarr.protos.k8s.storagemigration_v1_pb2 import StorageVersionMigration


def migration_cells(migration: StorageVersionMigration, now_s: float) -> dict[str, str]:
    """Compute the resource and status columns for a StorageVersionMigration."""
    subject = migration.spec.resource
    states = (type_ for type_ in ("Succeeded", "Failed", "Running") if condition_is(migration.status.conditions, type_))
    return {"RESOURCE": f"{subject.resource}.{subject.group}".rstrip("."), "STATUS": next(states, "Unknown")}
