"""Judges whether a set of deployment files would build and run the code in the project's directory.

The files are only skimmed, because most of them will not be deployed. Each ``judge_`` function returns the reason why
the files would not run the code, or an empty string if they might run it.
"""

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from knarr.ctl.client.objects.manifests import HEAD_BYTES
from knarr.ctl.dev.project.discovery.dockerfiles import is_public
from knarr.ctl.dev.project.discovery.files import has_code, is_manifest, peek_documents, peek_mapping, peek_objects
from knarr.ctl.dev.project.documents import images_of, name_empty_images, value_at
from knarr.ctl.dev.project.shapes import find_malformed
from knarr.ctl.dev.project.tokens import find_tokens, first_token, is_placeholder
from knarr.ctl.lib.console.text_files import read_text
from knarr.ctl.lib.errors import CtlError

NO_BUILD = "has nothing that runs its code"
PLACEHOLDERS = "has placeholders for a pipeline"


def judge_compose(files: Sequence[Path]) -> str:
    """Return ``NO_BUILD`` if the Compose files neither build an image nor mount source code, and otherwise ""."""
    for file in files:
        document = peek_mapping(file)
        services = document.get("services")
        if "include" in document or not isinstance(services, dict):
            return ""
        for service in services.values():
            if any(value_at(service, key) for key in ("build", "develop", "extends")):
                return ""
            volumes = value_at(service, "volumes")
            for volume in volumes if isinstance(volumes, list) else ():
                source = str(value_at(volume, "source") or volume).partition(":")[0]
                if source.startswith(".") and has_code(files[0].parent / source):
                    return ""
    return NO_BUILD


def judge_manifests(paths: Sequence[Path], is_kustomization: bool) -> str:
    """Return the reason why the manifests in ``paths`` would not run the project's code, or an empty string."""
    files = manifests_in(paths)
    for file in files:
        if not peek_documents(file):  # a syntax error must not cause other files to be deployed instead
            with suppress(CtlError, OSError):
                return PLACEHOLDERS if first_token(read_text(file, HEAD_BYTES)) else ""
    documents = peek_objects(files)
    images = images_in(paths)
    if find_tokens(documents) or (not is_kustomization and any(map(is_placeholder, images))):
        return PLACEHOLDERS
    if any(find_malformed(item) for item in documents if "containers" in str(item)):
        return ""
    # A kustomization may get its workloads from another directory.
    return NO_BUILD if all(map(is_public, images)) and not is_kustomization else ""


def images_in(paths: Sequence[Path]) -> list[str]:
    """Return the images of the well-formed workloads in manifest files or directories."""
    documents = [item for item in peek_objects(manifests_in(paths)) if not find_malformed(item)]
    name_empty_images(documents)
    return list(images_of(documents))


def manifests_in(paths: Sequence[Path]) -> list[Path]:
    """Return the manifest files that are listed in ``paths``, or are directly inside a directory in ``paths``."""
    return [file for path in paths for file in (path, *sorted(path.glob("*"))) if is_manifest(file)]
