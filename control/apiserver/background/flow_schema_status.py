"""Maintain the ``Dangling`` condition of each FlowSchema, which reports whether its priority level exists."""

import logging

from knarr.control.api import errors, meta
from knarr.control.apiserver.objects.registry import Registry
from knarr.control.apiserver.requests.flow_control import LEVELS, SCHEMAS, Fairness
from knarr.control.apiserver.store.preconditions import NOTHING, Basis
from knarr.protos.k8s.flowcontrol_v1_pb2 import FlowSchema

log = logging.getLogger(__name__)


async def run_flow_status(registry: Registry, fairness: Fairness) -> None:
    """Keep the Dangling condition of every FlowSchema up to date until canceled."""
    schemas = registry.feed.cache(SCHEMAS)
    levels = registry.feed.cache(LEVELS)
    while True:
        await fairness.changed.wait()
        fairness.changed.clear()
        for item in list(schemas.items(SCHEMAS.registry_prefix)):
            name = item.obj.spec.priorityLevelConfiguration.name
            await _update_status(registry, item.obj, name, levels.get(LEVELS.registry_prefix + name) is not None)


async def complete_schema(server: Registry, schema: FlowSchema) -> Basis:
    """Set the Dangling condition of a new FlowSchema before it is stored, to avoid a second write."""
    level = schema.spec.priorityLevelConfiguration.name
    exists = True
    if not level:  # the validation refuses it
        return NOTHING
    try:
        await server.get(LEVELS, "", level)
    except errors.NotFound:
        exists = False
    _set_condition(schema, level, exists)
    return NOTHING


def _set_condition(schema: FlowSchema, level: str, exists: bool) -> None:
    prefix = f'This FlowSchema references the PriorityLevelConfiguration object named "{level}"'
    condition = (
        ("False", "Found", f"{prefix} and it exists")
        if exists
        else ("True", "NotFound", f"{prefix} but there is no such object")
    )
    meta.set_condition(schema.status.conditions, "Dangling", *condition)


async def _update_status(registry: Registry, schema: FlowSchema, level: str, exists: bool) -> None:
    changed: FlowSchema = meta.copy_of(schema)
    _set_condition(changed, level, exists)
    if changed == schema:
        return
    try:
        await registry.update(changed, "status")
    except errors.NotFound, errors.Conflict:
        return  # it has changed: the next round sees it
    except errors.ApiError as err:
        log.info(
            "cannot update the status of a flow schema", extra={"schema": changed.metadata.name, "cause": err.message}
        )
