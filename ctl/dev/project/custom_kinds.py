"""Lets a project with custom resources be read without a cluster."""

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import product

from knarr.control.api.custom.definitions import kinds_of
from knarr.control.api.kind import Kind
from knarr.control.api.kinds import KINDS, KNOWN
from knarr.control.client.http.discovery import synthesize_definitions
from knarr.protos.knarr.cluster_pb2 import Resource

_STAGES = ("", "alpha1", "alpha2", "alpha3", "alpha4", "beta1", "beta2", "beta3", "beta4")
_VERSIONS = [f"v{major}{stage}" for major, stage in product("123", _STAGES)]


@contextmanager
def any_custom_kind() -> Iterator[None]:
    """Assume that the cluster has the CRDs that the application does not define."""
    assumed: list[str] = []

    def assume(name: str) -> None:
        kind, _, group = name.partition(".")
        if "." not in group or any(group == known.group for known in KINDS):
            return
        KNOWN.define(name, _in_usual_versions(kind, group))
        assumed.append(name)

    previous = KNOWN.ask
    KNOWN.ask = assume
    try:
        yield
    finally:
        KNOWN.ask = previous
        for name in assumed:
            KNOWN.define(name, ())


def _in_usual_versions(kind: str, group: str) -> list[Kind]:
    """The lookup names no version, and there is no cluster to ask, so all usual ones are used."""
    kinds: list[Kind] = []
    for version in _VERSIONS:
        type_meta = {"api_version": f"{group}/{version}", "kind": kind}
        resource = Resource(type=type_meta, plural=f"{kind.lower()}s", namespaced=True)
        for definition in synthesize_definitions([resource], ()):
            kinds += kinds_of(definition)
    return kinds
