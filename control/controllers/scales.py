"""Finds the kinds that have a scale subresource, for disruption budgets and autoscalers."""

from knarr.control.api.custom.definitions import kinds_of
from knarr.control.api.kind import Kind
from knarr.control.api.kinds import KINDS, define, defined
from knarr.control.client import errors
from knarr.control.controllers.controller import Environment
from knarr.protos.k8s.apiextensions_v1_pb2 import CustomResourceDefinition


class ScalableKinds:
    """Resolves references to built-in and custom workloads."""

    def __init__(self, env: Environment) -> None:
        self._definitions = env.informer(CustomResourceDefinition)

    def find(self, api_version: str, name: str) -> Kind:
        """Return the kind with this name and API group. Raises NotFound unless it has a scale subresource.

        The version is ignored, because a reference may be older than the versions that are served now.
        """
        group = api_version.rpartition("/")[0]
        versions = [kind for kind in KINDS if (kind.group, kind.kind) == (group, name)] or self._custom(group, name)
        if not versions:
            raise errors.NotFound(f'no matches for kind "{name}" in group "{group}"')
        for kind in versions:
            if "scale" in kind.subresources:
                return kind
        raise errors.NotFound(f"{versions[0].resource} does not implement the scale subresource")

    def _custom(self, group: str, name: str) -> list[Kind]:
        for definition in self._definitions.list():
            if (definition.spec.group, definition.spec.names.kind) == (group, name):
                versions = kinds_of(definition)
                if defined().get(definition.metadata.name) != versions:  # the client needs registered kinds
                    define(definition.metadata.name, versions)
                return list(versions)
        return []
