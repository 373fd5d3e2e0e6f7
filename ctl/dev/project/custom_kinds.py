"""Lets a project with custom resources be read without a cluster, or without their CRDs."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import product
from pathlib import Path

from knarr.control.api.custom.definitions import kinds_of
from knarr.control.api.kind import Kind
from knarr.control.api.kinds import KNOWN
from knarr.control.api.serialization.documents import Document
from knarr.control.client.http.discovery import synthesize_definitions
from knarr.ctl.client.objects.manifests import read_manifests
from knarr.ctl.dev.project.addons import describe_migration, is_optional
from knarr.ctl.dev.project.discovery.files import peek_objects
from knarr.ctl.dev.project.documents import OMITTED, UNKNOWN_KIND, add_metadata, group_of, is_custom
from knarr.ctl.dev.project.shapes import find_malformed
from knarr.ctl.dev.project.tokens import first_token
from knarr.ctl.lib.errors import CtlError, fail
from knarr.protos.knarr.cluster_pb2 import Resource

_STAGES = ("", "alpha1", "alpha2", "alpha3", "alpha4", "beta1", "beta2", "beta3", "beta4")
_VERSIONS = [f"v{major}{stage}" for major, stage in product("123", _STAGES)]


def served_versions(group: str, kind: str) -> list[str]:
    """Return the apiVersions of a kind that are built in or have been discovered so far."""
    served = [item for item in KNOWN.served() if (item.group, item.kind) == (group, kind)]
    return [item.api_version for item in served]


def read_objects(files: Sequence[str], sources: set[Path]) -> list[Document]:
    """Read the objects in manifest files. Raises CtlError.

    An object is marked as omitted if its kind is optional and the cluster does not serve it. A kind that is served only
    in another version is an error, because omitting the object would delete any existing copy.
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
            notes += _explain_tokens(files, str(err))
            if not any(notes):
                raise
            lines = dict.fromkeys([str(err), *filter(None, notes)])
            raise CtlError("\n".join(lines)) from err
    documents = [manifest.document for manifest in manifests]
    for document in documents:
        if problem := find_malformed(document):
            holders = [name for name in files if any(map(find_malformed, peek_objects([Path(name)])))]
            fail(f"error validating {', '.join(holders[:1] or files)}:\n  {problem}")
        if f"{document['kind']}.{group_of(document['apiVersion'])}" in omitted:
            add_metadata(document, "annotations", UNKNOWN_KIND, "")
            add_metadata(document, "annotations", OMITTED, "true")
    return documents


def _explain_tokens(files: Sequence[str], error: str) -> Iterator[str]:
    """Yield a hint for each file that is mentioned in ``error`` and contains a placeholder, such as ``${IMAGE}``."""
    for name in files:
        if f"{name}:" in error and Path(name).is_file() and (token := first_token(Path(name).read_text("latin-1"))):
            yield f"If {token} is a placeholder for a pipeline, replace it with a real value."


@contextmanager
def any_custom_kind() -> Iterator[None]:
    """Treat every unknown custom kind as if the cluster had its CRD, for the duration of the block."""
    with _assuming(lambda group, _: "." in group and is_custom(f"{group}/")):
        yield


@contextmanager
def _assuming(is_assumed: Callable[[str, str], bool]) -> Iterator[list[str]]:
    """Temporarily treat an unknown kind as defined if ``is_assumed(group, kind)`` is true.

    Yield a list that collects the names of these kinds.
    """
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


def _in_usual_versions(kind: str, group: str) -> list[Kind]:
    """Return definitions of a custom kind for all common API versions, because its real version is unknown."""
    kinds: list[Kind] = []
    for version in _VERSIONS:
        type_meta = {"api_version": f"{group}/{version}", "kind": kind}
        resource = Resource(type=type_meta, plural=f"{kind.lower()}s", namespaced=True)
        for definition in synthesize_definitions([resource], ()):
            kinds += kinds_of(definition)
    return kinds
