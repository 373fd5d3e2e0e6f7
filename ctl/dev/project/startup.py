"""Decides at startup which files define the application, and tells the user if the choice may be unexpected.

A project's skaffold.yaml normally takes priority. In two cases, the manifests in the same directory are deployed
instead: if skaffold.yaml needs an unsupported feature, or if using it would delete objects that are already deployed.
"""

import io
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, redirect_stderr, suppress
from dataclasses import replace
from os.path import relpath
from pathlib import Path

from knarr.control.api.kinds import UnknownKind, by_kind
from knarr.control.api.serialization.documents import Document
from knarr.control.client import Client, errors
from knarr.ctl.client.objects.charts import Release
from knarr.ctl.dev.project.application import Application, load_application
from knarr.ctl.dev.project.choice import Choice, Selection, choose_files
from knarr.ctl.dev.project.documents import PROJECT, SKAFFOLD, Key, key_of
from knarr.ctl.dev.project.questions import format_command
from knarr.ctl.dev.project.skaffold.config import load_config
from knarr.ctl.dev.project.skaffold.schema import UnsupportedError
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.progress import report_progress, warn
from knarr.rpc.blocking_client import run_blocking


def settle_files(
    selection: Selection,
    directory: Path,
    release: Release,
    find_own: Callable[[Key, str], Document | None] | None = None,
) -> tuple[Selection, Choice]:
    """Choose the application's files for this run. Return the selection to reload with, and the chosen files.

    ``find_own`` returns the annotations of an object that the project has deployed. It is None if there is no cluster.
    """
    choice = choose_files(selection, directory, set())
    is_requested = bool(selection.files or selection.profiles or selection.modules)
    if choice.skaffold_file and not is_requested and not choice.is_searched:
        plain = replace(selection, may_use_skaffold=False, may_search=False)
        endangered = _explain_deletion_risk(selection, plain, directory, release, find_own) if find_own else ""
        reason = _explain_unsupported_config(choice, plain, directory, release) or endangered
        if reason:
            unused = relpath(choice.skaffold_file)
            selection = plain
            choice = choose_files(selection, directory, set())
            deployed = ", ".join(map(relpath, choice.files))
            warn(f"deploying {deployed} instead of {unused}, {reason}")
    if choice.note:
        report_progress(choice.note)
    return choice.pin(selection), choice


def own_annotations(client: Client, project: str, key: Key, api_version: str) -> Document | None:
    """Return an object's annotations, or None if it is missing or not owned by the project. Raises ApiError."""
    try:
        kind = by_kind(api_version, key.kind)
        namespace = key.namespace if kind.namespaced else ""
        obj = run_blocking(client.get(kind.message, key.name, namespace=namespace))
    except errors.NotFound, UnknownKind:
        return None
    if obj.metadata.labels.get(PROJECT) != project:
        return None
    return dict(obj.metadata.annotations)


def _explain_unsupported_config(choice: Choice, plain: Selection, directory: Path, release: Release) -> str:
    try:
        load_config(Path(choice.skaffold_file), directory, (), (), plain.images, set())
    except CtlError as err:  # without a reason, the load reports it
        application = _try_load(plain, directory, release)
        if application and application.project.services and isinstance(err, UnsupportedError):
            return f"with images from the Dockerfiles, because of this:\n{err}"
        if application:
            command = format_command(choose_files(plain, directory, set()).flags)
            report_progress(f"To deploy without {relpath(choice.skaffold_file)}, run: {command}")
    return ""


def _explain_deletion_risk(
    selection: Selection,
    plain: Selection,
    directory: Path,
    release: Release,
    find_own: Callable[[Key, str], Document | None],
) -> str:
    previous = _try_load(plain, directory, release)
    if not previous:
        return ""
    existing: dict[Key, Document] = {}
    for key, api_version in _api_versions(previous.documents, release.namespace).items():
        annotations = find_own(key, api_version)
        if annotations is not None:
            existing[key] = annotations
    # If an earlier run has used skaffold.yaml, an object that it now lacks was removed on purpose.
    if not existing or any(SKAFFOLD in annotations for annotations in existing.values()):
        return ""
    remedy = "To use that file, specify it with -f"
    current = _try_load(selection, directory, release)
    if not current:
        return f"which cannot be loaded. {remedy}"
    kept = _api_versions(current.documents, release.namespace)
    release_names = {item.name for item in current.releases}
    for key, annotations in existing.items():
        if key not in kept and annotations.get("meta.helm.sh/release-name") not in release_names:
            return f"which does not have the existing {key}. {remedy}"
    return ""


def _api_versions(documents: Sequence[Document], default_namespace: str) -> dict[Key, str]:
    """Map the key of each named object in ``documents`` to its apiVersion."""
    keys = [(key_of(document), document["apiVersion"]) for document in documents]
    return {key._replace(namespace=key.namespace or default_namespace): version for key, version in keys if key.name}


def _try_load(selection: Selection, directory: Path, release: Release) -> Application | None:
    """Load an application without printing warnings, and return None on failure."""
    with silently(), suppress(CtlError, OSError):
        return load_application(selection, directory, set(), release)
    return None


@contextmanager
def silently() -> Iterator[None]:
    """Suppress output on stderr during a trial load of the project."""
    try:
        with redirect_stderr(io.StringIO()):
            yield
    finally:
        # warn() prints each message only once. Clear its cache, so that the real load prints the suppressed warnings.
        warn.cache_clear()
