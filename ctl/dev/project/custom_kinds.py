"""Lets a project with custom resources be read without a cluster."""

from collections.abc import Iterator
from contextlib import contextmanager

from knarr.control.api.custom.definitions import kinds_of
from knarr.control.api.kinds import KINDS, KNOWN
from knarr.control.client.http.discovery import synthesize_definitions
from knarr.ctl.projects.progress import warn
from knarr.protos.knarr.cluster_pb2 import Resource

_VERSIONS = [
    f"v{major}{stage}" for major in "123" for stage in ("", *(s + n for s in ("alpha", "beta") for n in "1234"))
]


@contextmanager
def any_custom_kind() -> Iterator[None]:
    """Assume that the cluster has the CRDs that the application does not define."""
    assumed: list[str] = []

    def assume(name: str) -> None:
        kind, _, group = name.partition(".")
        if "." in group and all(group != known.group for known in KINDS):
            warn(f"{kind} of {group} is not a built-in kind: install its CustomResourceDefinition before you deploy")
            # The lookup names no version, and there is no cluster to ask, so all usual versions are defined.
            types = ({"api_version": f"{group}/{version}", "kind": kind} for version in _VERSIONS)
            resources = (Resource(type=item, plural=f"{kind.lower()}s", namespaced=True) for item in types)
            definitions = (item for resource in resources for item in synthesize_definitions([resource], ()))
            KNOWN.define(name, [item for definition in definitions for item in kinds_of(definition)])
            assumed.append(name)

    previous, KNOWN.ask = KNOWN.ask, assume
    try:
        yield
    finally:
        KNOWN.ask = previous
        for name in assumed:
            KNOWN.define(name, ())
