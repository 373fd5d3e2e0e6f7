"""Lets a project with custom resources be read without a cluster, or without their CRDs."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import product
from pathlib import Path

from knarr.control.api.custom.definitions import kinds_of
from knarr.control.api.kind import Kind
from knarr.control.api.kinds import KINDS, KNOWN
from knarr.control.api.serialization.documents import Document
from knarr.control.client.http.discovery import synthesize_definitions
from knarr.ctl.client.objects.manifests import read_manifests
from knarr.ctl.dev.project.addons import describe_migration, is_optional
from knarr.ctl.dev.project.documents import OMITTED, UNKNOWN_KIND, add_metadata, group_of, is_custom
from knarr.ctl.lib.errors import CtlError
from knarr.protos.knarr.cluster_pb2 import Resource

_STAGES = ("", "alpha1", "alpha2", "alpha3", "alpha4", "beta1", "beta2", "beta3", "beta4")
_VERSIONS = [f"v{major}{stage}" for major, stage in product("123", _STAGES)]


def served_versions(group: str, kind: str) -> list[str]:
    """The apiVersions in which a kind is known so far."""
    served = [item for item in KNOWN.served() if (item.group, item.kind) == (group, kind)]
    return [item.api_version for item in served]


def read_objects(files: Sequence[str], sources: set[Path]) -> list[Document]:
    """The objects of manifests. Raises CtlError.

    Those of optional kinds that the cluster lacks are marked as omitted. If it has the kind in
    another version, that is an error: the object may exist, and would be deleted.
    """
    look_up = KNOWN.ask
    notes: list[str] = []

    def is_omitted(group: str, kind: str) -> bool:
        if look_up:
            look_up(f"{kind}.{group}")
        if not is_custom(f"{group}/"):
            notes.append(describe_migration(kind))
        return is_optional(group, kind) and not served_versions(group, kind)

    with _assuming(is_omitted) as omitted:
        try:
            manifests = read_manifests(files, sources=sources)
        except CtlError as err:
            if not any(notes):
                raise
            lines = dict.fromkeys([str(err), *filter(None, notes)])
            raise CtlError("\n".join(lines)) from err
    documents = [manifest.document for manifest in manifests]
    for document in documents:
        if f"{document['kind']}.{group_of(document['apiVersion'])}" in omitted:
            add_metadata(document, "annotations", UNKNOWN_KIND, "")
            add_metadata(document, "annotations", OMITTED, "true")
    return documents


@contextmanager
def any_custom_kind() -> Iterator[None]:
    """Assume that the cluster has the CRDs that the application does not define."""
    with _assuming(lambda group, _: "." in group and not _is_built_in(group)):
        yield


@contextmanager
def _assuming(is_assumed: Callable[[str, str], bool]) -> Iterator[list[str]]:
    """Define the unknown kinds that ``is_assumed`` accepts by group and kind, and list them."""
    assumed: list[str] = []

    def assume(name: str) -> None:
        kind, _, group = name.partition(".")
        if is_assumed(group, kind):
            KNOWN.define(name, _in_usual_versions(kind, group))
            assumed.append(name)

    previous = KNOWN.ask
    KNOWN.ask = assume
    try:
        yield assumed
    finally:
        KNOWN.ask = previous
        for name in assumed:
            KNOWN.define(name, ())


def _is_built_in(group: str) -> bool:
    return any(group == known.group for known in KINDS)


def _in_usual_versions(kind: str, group: str) -> list[Kind]:
    """The lookup names no version, and there is no cluster to ask, so all usual ones are used."""
    kinds: list[Kind] = []
    for version in _VERSIONS:
        type_meta = {"api_version": f"{group}/{version}", "kind": kind}
        resource = Resource(type=type_meta, plural=f"{kind.lower()}s", namespaced=True)
        for definition in synthesize_definitions([resource], ()):
            kinds += kinds_of(definition)
    return kinds
