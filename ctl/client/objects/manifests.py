"""Reads objects from manifests: files, directories, URLs and stdin. Error messages name the file and the field path."""

import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from knarr.control.api.codec import DecodeError, from_json, yaml_documents
from knarr.control.api.groups.addons import INSTALL_HINT
from knarr.control.api.kinds import define
from knarr.control.api.serialization.documents import Manifest, parse_manifests
from knarr.control.api.serialization.parsing import ignore_warning
from knarr.ctl.client.objects.definitions import DEFINITION
from knarr.ctl.lib.console.text_files import SUFFIXES, download, read_stdin, read_text, text_of, warn_about
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.kustomize import NAMES as KUSTOMIZATIONS
from knarr.ctl.lib.parsing import cli
lazy from knarr.control.api.custom.definitions import kinds_of
lazy from knarr.control.api.custom.status import accept_names
lazy from knarr.control.api.defaults import set_defaults
lazy from knarr.control.api.formats.selectors import parse_labels
lazy from knarr.control.api.validation import validate
lazy from knarr.ctl.lib.globs import glob
lazy from knarr.ctl.lib.kustomize.build import build

KUSTOMIZE = "kustomize.config.k8s.io/"
HEAD_BYTES = 4 << 20
"""How many bytes of a file are read to decide whether it is a manifest. API objects are limited to 3 MiB."""
_KEYS = [re.compile(key + rb"""["']?\s*:""") for key in (b"apiVersion", b"kind")]


class Kustomization(str):
    """The directory of a kustomization. It is a ``str``, so that it can be part of a list of file names."""


class Rendered(str):
    """Generated manifests that can be passed in place of a file name.

    The string is a label, and ``text`` is the YAML.
    """

    text: str

    def __new__(cls, name: str, text: str) -> Rendered:
        """Attach the manifests' ``text`` to their display name."""
        rendered = super().__new__(cls, name)
        rendered.text = text
        return rendered


def has_objects(path: Path) -> bool:
    """Whether a file seems to be a manifest, in any encoding. Only its beginning is read."""
    with suppress(OSError):
        if _is_manifest(path) and path.is_file():
            with path.open("rb") as file:
                head = file.read(HEAD_BYTES).replace(b"\0", b"")  # the keys are ASCII, so this decodes UTF-16 and 32
            return all(key.search(head) for key in _KEYS)
    return False


def manifest_paths(path: Path) -> list[Path]:
    """The files that ``read_manifests`` reads for a file, a directory or a pattern. Raises CtlError."""
    return _paths(path, False)


def read_objects(files: Sequence[str], recursive: bool = False, validation: str = "strict") -> list[Any]:
    """Read manifests and return their decoded API objects."""
    return [manifest.obj for manifest in read_manifests(files, recursive, validation)]


def read_manifests(
    files: Sequence[str],
    recursive: bool = False,
    validation: str = "strict",
    selector: str = "",
    sources: set[Path] | None = None,
) -> list[Manifest]:
    """Read all objects in ``files``, in order. The name ``-`` means stdin.

    Args:
        recursive: whether to include subdirectories.
        validation: the value of ``--validate``, which controls how unknown fields are handled.
        selector: a label selector that the objects must match.
        sources: a set that receives the local files and directories that were read.

    Raises CtlError if a manifest is invalid or if the files contain no objects.
    """
    texts = list(_texts(files, recursive, set() if sources is None else sources))
    for _, text in texts:
        if DEFINITION in text:
            with suppress(DecodeError):  # parsing the file reports it
                _register_custom_kinds(text)
    manifests = [manifest for name, text in texts for manifest in _parse(name, text, validation)]
    if not manifests:
        raise CtlError(f"no objects in {', '.join('standard input' if name == '-' else name for name in files)}")
    if not selector:
        return manifests
    labels = parse_labels(selector)
    return [manifest for manifest in manifests if labels.matches(manifest.obj.metadata.labels)]


def _texts(files: Sequence[str], recursive: bool, sources: set[Path]) -> Iterator[tuple[str, str]]:
    for name in files:
        if isinstance(name, Rendered):
            yield name, name.text
            continue
        if isinstance(name, Kustomization):
            yield f"the kustomization {name}", build(Path(name), sources)
            continue
        if name.startswith(("http://", "https://")):
            yield name, text_of(name, download(name))
            continue
        if name == "-":
            yield "standard input", text_of("standard input", read_stdin())
            continue
        sources.add(Path(name))
        paths = _paths(Path(name), recursive)
        sources.update(paths)
        yield from ((str(path), read_text(path)) for path in paths)


def _paths(path: Path, recursive: bool) -> list[Path]:
    if not path.exists():
        # This is a quoted pattern, which the shell did not expand. Unlike in kubectl, [!a] negates a class as well.
        if matches := glob(str(path).replace("[!", "[^")):
            return [file for match in matches for file in _paths(match, recursive)]
        raise CtlError(f'the path "{path}" does not exist')
    if not path.is_dir():
        return [path]
    paths = sorted(file for file in path.glob("**/*" if recursive else "*") if _is_manifest(file))
    if not paths:
        raise CtlError(f"the directory {path} has no manifests ({', '.join(SUFFIXES)})")
    manifests = [file for file in paths if file.name not in KUSTOMIZATIONS]
    if manifests and len(manifests) < len(paths):
        cli.echo(
            f"Warning: {path} has a kustomization, which only -k applies: -f reads the other files as is", err=True
        )
    return manifests or paths


def _is_manifest(path: Path) -> bool:
    return path.suffix.lower() in SUFFIXES and not path.is_dir()


def _parse(name: str, text: str, validation: str) -> list[Manifest]:
    warnings: list[str] | None = None if validation == "strict" else []
    try:
        manifests = parse_manifests(text, warnings, ignore_warning if validation == "ignore" else warn_about(name))
        if warnings and validation == "warn":
            for warning in warnings:
                cli.echo(f"Warning: {warning}", err=True)
        return manifests
    except DecodeError as err:
        if KUSTOMIZE in text and any(path.endswith("kind") for path, _ in err.errors):
            raise CtlError(f"{name} is a kustomization: specify its directory with -k") from err
        details = "".join(f"\n  {path + ': ' if path else ''}{error}" for path, error in err.errors)
        if INSTALL_HINT in details:  # once is enough
            details = details.replace(f": {INSTALL_HINT}", "") + f"\nnote: {INSTALL_HINT}"
        raise CtlError(f"error validating {name}:{details}") from err


def _register_custom_kinds(text: str) -> None:
    """Register the custom kinds that a manifest defines, because any file may contain objects of these kinds."""
    documents = yaml_documents(text, warn=ignore_warning)
    for data in documents:  # the items of a List are appended during the loop
        if isinstance(data, dict) and str(data.get("kind")).endswith("List") and isinstance(data.get("items"), list):
            documents += data["items"]
        elif isinstance(data, dict) and data.get("kind") == DEFINITION:
            definition = from_json(data)
            set_defaults(definition)
            accept_names(definition, ())
            if not validate(definition):
                define(definition.metadata.name, kinds_of(definition))
