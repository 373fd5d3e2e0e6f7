"""Settles, once for each run, which files define the application, and tells the user what is not obvious about that.

Version 0.2 did not read skaffold.yaml, but deployed the manifests beside it. Those stay in use if the file needs a
builder that we lack, or if following it would delete objects that were deployed without it.
"""

import io
import shlex
from collections.abc import Callable, Sequence
from contextlib import redirect_stderr, suppress
from dataclasses import replace
from os.path import relpath
from pathlib import Path

from knarr.control.api.kinds import by_kind
from knarr.control.api.serialization.documents import Document
from knarr.control.client import Client, errors
from knarr.ctl.client.objects.charts import Release
from knarr.ctl.client.objects.manifests import Kustomization
from knarr.ctl.dev.project.application import Application, load_application
from knarr.ctl.dev.project.choice import Choice, Selection, choose_files, tilt_notes
from knarr.ctl.dev.project.documents import PROJECT, SKAFFOLD, Key, key_of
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
    """The selection for all loads of this run. ``find_own`` is ``own_annotations``, if there is a cluster."""
    for note in tilt_notes(directory) if not selection.files else ():
        report_progress(note)
    choice = choose_files(selection, directory, set())
    if choice.skaffold_file and not (selection.files or selection.profiles or selection.modules or choice.is_searched):
        plain = replace(selection, may_use_skaffold=False, may_search=False)
        reason = find_own and _endangered_object(selection, plain, directory, release, find_own)
        reason = _unusable_part(choice, plain, directory, release) or reason
        if reason:
            unused, selection = relpath(choice.skaffold_file), plain
            choice = choose_files(selection, directory, set())
            warn(f"deploying {', '.join(map(relpath, choice.files))} instead of {unused}, {reason}")
    if choice.note:
        report_progress(choice.note)
    return choice.pin(selection), choice


def own_annotations(client: Client, project: str, key: Key, api_version: str) -> Document | None:
    """The annotations of an object, if it exists and belongs to the project. Raises ApiError."""
    kind = by_kind(api_version, key.kind)
    with suppress(errors.NotFound):
        obj = run_blocking(client.get(kind.message, key.name, namespace=key.namespace if kind.namespaced else ""))
        return {**obj.metadata.annotations} if obj.metadata.labels.get(PROJECT) == project else None
    return None


def _unusable_part(choice: Choice, plain: Selection, directory: Path, release: Release) -> str:
    try:
        load_config(Path(choice.skaffold_file), directory, (), (), plain.images, set())
    except CtlError as err:  # without a reason, the load reports it
        application = _try_load(plain, directory, release)
        if application and application.project.services and isinstance(err, UnsupportedError):
            return f"with images from the Dockerfiles, because of this:\n{err}"
        if application:
            files = choose_files(plain, directory, set()).files
            flags = (
                f"{'-k' if isinstance(name, Kustomization) else '-f'} {shlex.quote(relpath(name))}" for name in files
            )
            report_progress(f"To deploy without {relpath(choice.skaffold_file)}, run: ctl dev {' '.join(flags)}")
    return ""


def _endangered_object(
    selection: Selection,
    plain: Selection,
    directory: Path,
    release: Release,
    find_own: Callable[[Key, str], Document | None],
) -> str:
    def keys_of(documents: Sequence[Document]) -> dict[Key, str]:
        keys = {key_of(item): item["apiVersion"] for item in documents if (item.get("metadata") or {}).get("name")}
        return {key._replace(namespace=key.namespace or release.namespace): keys[key] for key in keys}

    previous = _try_load(plain, directory, release)
    found = {key: find_own(key, version) for key, version in keys_of(previous.documents if previous else ()).items()}
    existing = {key: annotations for key, annotations in found.items() if annotations is not None}
    # If an earlier run has used skaffold.yaml, an object that it now lacks was removed on purpose.
    if not existing or any(SKAFFOLD in annotations for annotations in existing.values()):
        return ""
    current = _try_load(selection, directory, release)
    kept, names = (keys_of(current.documents), {item.name for item in current.releases}) if current else ({}, set())
    for key, annotations in existing.items():
        if key not in kept and annotations.get("meta.helm.sh/release-name") not in names:
            cause = f"does not have the existing {key}" if current else "cannot be loaded"
            return f"which {cause}. To use that file, specify it with -f"
    return ""


def _try_load(selection: Selection, directory: Path, release: Release) -> Application | None:
    """Load an application without its warnings, which remain to be printed if it is the one that runs."""
    try:
        with suppress(CtlError, OSError), redirect_stderr(io.StringIO()):
            return load_application(selection, directory, set(), release)
        return None
    finally:
        warn.cache_clear()
