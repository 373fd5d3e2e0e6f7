"""The storage version migrator, which rewrites all objects of the resource that a StorageVersionMigration specifies.

The migrator sends an empty patch for each object. The API server then writes the object again, but only if it is stored
in an outdated version or encrypted with an outdated key. Patching an object that is already migrated is therefore
cheap, so an interrupted migration simply starts over.
"""

from contextlib import suppress

from knarr.control.api import meta
from knarr.control.api.custom.definitions import kinds_of
from knarr.control.api.kind import Kind
from knarr.control.api.kinds import KINDS, VERSIONS, define, defined
from knarr.control.client import errors
from knarr.control.client.informer import PAGE
from knarr.control.controllers.controller import Controller, Environment
from knarr.protos.k8s.apiextensions_v1_pb2 import CustomResourceDefinition
from knarr.protos.k8s.storagemigration_v1_pb2 import StorageVersionMigration

DEFINITION_WAIT_S = 60
"""How long a new migration waits for its resource to appear, because the CRD may be created at the same time."""
REFUSALS = (errors.BadRequest, errors.Forbidden, errors.Invalid, errors.MethodNotAllowed, errors.TooLarge)
"""The errors that make a migration fail permanently. After any other error, the migration is retried."""


class MigrationController(Controller):
    """Runs StorageVersionMigrations, one at a time."""

    name = "storage-version-migrator"
    workers = 1

    def __init__(self, env: Environment) -> None:
        super().__init__(env)
        self._definitions = env.informer(CustomResourceDefinition)
        self._migrations = env.informer(StorageVersionMigration)
        self._migrations.add_handler(self._on_change)

    def _on_change(self, old: StorageVersionMigration | None, new: StorageVersionMigration | None) -> None:
        if old is None:  # ignore updates: the spec is immutable, and this controller writes the status
            self.enqueue_object(old, new)

    async def sync(self, key: str) -> None:
        """Run the migration ``key`` to completion, unless it has already succeeded or failed."""
        cached = self._migrations.get(key)
        if cached is None or any(meta.condition_is(cached.status.conditions, end) for end in ("Succeeded", "Failed")):
            return
        migration = meta.copy_of(cached)
        resource = f"{migration.spec.resource.resource}.{migration.spec.resource.group}".rstrip(".")
        kind = self._find(resource)
        if kind is not None:
            await self._run(migration, kind)
        elif self.env.now() < migration.metadata.creationTimestamp.seconds + DEFINITION_WAIT_S:
            self.queue.add_after(key, 1)
        else:
            await self._finish(migration, f"the server stores no resource {resource}: check spec.resource")

    def _find(self, resource: str) -> Kind | None:
        built_in = next((kind for kind in (*KINDS, *VERSIONS) if kind.resource == resource), None)
        definition = self._definitions.get(resource)
        if built_in is not None or definition is None:
            return built_in
        versions = kinds_of(definition)
        if defined().get(resource) != versions:  # the client can use only kinds that are registered
            define(resource, versions)
        stored = (kind for kind in versions if kind.custom and kind.version == kind.custom.storage)
        return next(stored, versions[0] if versions else None)

    async def _run(self, migration: StorageVersionMigration, kind: Kind) -> None:
        definition = meta.copy_of(self._definitions.get(kind.resource) or CustomResourceDefinition())
        status = migration.status
        if not status.resourceVersion:
            status.resourceVersion = (await self.client.list(kind.message, limit=1)).resource_version
        meta.set_condition(status.conditions, "Running", "True", "MigrationRunning", "The migration is running")
        migration = await self.client.update_status(migration)
        if kind.custom:
            message = f"Migration {migration.metadata.name} is running"
            definition = await self._report(definition, "MigrationRunning", message)
        try:
            await self._rewrite(migration, kind)
            failure = ""
        except REFUSALS as err:
            failure = f"an object cannot be rewritten: {err.message}"
        if kind.custom and failure:
            await self._report(definition, "MigrationFailed", "The migration has failed")
        elif kind.custom:
            # If the definition has changed meanwhile, this write causes a conflict, and the migration starts again.
            definition.status.storedVersions[:] = [item.name for item in definition.spec.versions if item.storage]
            message = "The migration has succeeded and the stored versions have been updated"
            await self._report(definition, "MigrationSucceeded", message)
        await self._finish(migration, failure)

    async def _rewrite(self, migration: StorageVersionMigration, kind: Kind) -> None:
        """Patch every object, and report the progress in ``migration`` after each full page."""
        token = ""
        count = 0
        while True:
            try:
                page = await self.client.list(kind.message, limit=PAGE, continue_token=token)
            except errors.Expired as err:
                # The continue token has expired, so use the replacement that comes with the error. The list may then
                # miss objects that were written after it began, but those need no migration.
                token = err.continue_token
                continue
            for obj in page.items:
                with suppress(errors.NotFound):
                    await self.client.patch(kind.message, obj.metadata.name, {}, namespace=obj.metadata.namespace)
            if not (token := page.continue_token):
                return
            count += len(page.items)
            message = f"The migration is running, and has processed {count} objects"
            meta.set_condition(migration.status.conditions, "Running", "True", "MigrationRunning", message)
            migration.CopyFrom(await self.client.update_status(migration))

    async def _report(
        self, definition: CustomResourceDefinition, reason: str, message: str
    ) -> CustomResourceDefinition:
        """Write the definition's StorageMigrating condition. Raises Conflict if the definition has changed."""
        conditions = definition.status.conditions
        meta.set_condition(conditions, "StorageMigrating", str(reason == "MigrationRunning"), reason, message)
        condition = next(condition for condition in conditions if condition.type == "StorageMigrating")
        condition.observedGeneration = definition.metadata.generation
        return await self.client.update_status(definition)

    async def _finish(self, migration: StorageVersionMigration, failure: str) -> None:
        result = "Failed" if failure else "Succeeded"
        conditions = migration.status.conditions
        meta.set_condition(conditions, "Running", "False", "MigrationCompleted", "Migration completed")
        meta.set_condition(conditions, result, "True", f"StorageVersionMigration{result}", failure[:1000])
        await self.client.update_status(migration)
