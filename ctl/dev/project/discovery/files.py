"""Lists a project's files, and recognizes Compose files, Skaffold configurations and manifests."""

import os
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Any

from knarr.control.api.serialization.parsing import ignore_warning
from knarr.ctl.client.objects.manifests import HEAD_BYTES, has_objects
from knarr.ctl.lib.console.text_files import read_text
from knarr.ctl.lib.errors import CtlError
from knarr.formats import yaml_reader

DEPTH_MAX = 5
DIRECTORIES_MAX = 5000
"""The maximum number of directories to search, in case the search starts in a huge tree such as a home directory."""
FILES_MAX = 500
"""The maximum number of files to examine when checking whether a mounted directory contains source code."""
_CODE = re.compile(r"\.(py|[cm]?[jt]sx?|rb|php|go|rs|java|kt|cs|exs?|pl|lua|html?|vue|svelte)")
_SKIPPED = re.compile(r"\.(?!docker$|k8s$|helm$|deploy$).*|node_modules|vendor|venv|third_party|testdata|__pycache__")
_COMPOSE_NAME = re.compile(r"(docker-)?compose([.-].+)?\.ya?ml")
_TOOL_VERSION = re.compile(
    r"(skaffold|kind\.(x-k8s|sigs\.k8s)\.io|k3d\.io|(ctlptl|tilt|kpt|score|kuttl)\.dev|eksctl\.io"
    r"|(.+\.)?backstage\.io|garden\.io|chainsaw\.kyverno\.io|deploy\.cloud\.google\.com"
    r"|k0sctl\.k0sproject\.io|(kubeadm|audit|(?!kustomize\.).+\.config)\.k8s\.io)/.*"
)
"""The apiVersion of files that look like Kubernetes objects, but configure a program."""
_OBJECT_KEYS = {"apiVersion", "kind", "metadata", "spec"}
COMPOSE_SECTIONS = {"services", "include", "volumes", "networks", "secrets", "configs"}
_ANY_PROGRAM = yaml_reader.GO_YAML_3._replace(last_key_wins=True)
"""Lenient YAML parser settings, for files whose purpose is not yet known."""


def project_files(root: Path) -> Iterator[Path]:
    """Yield the files under ``root`` in breadth-first order, skipping vendored and most hidden directories."""
    directories = [(root, 0)]
    for directory, depth in islice(directories, DIRECTORIES_MAX):  # the list grows during the loop
        with suppress(OSError), os.scandir(directory) as entries:
            for entry in sorted(entries, key=lambda entry: entry.name):
                # Unlike the entry's method, this does not raise for a link that cannot be followed.
                if os.path.isfile(entry):  # noqa: PTH113
                    yield Path(entry)
                elif depth < DEPTH_MAX and _is_searched(entry):
                    directories.append((Path(entry), depth + 1))


def _is_searched(entry: os.DirEntry[str]) -> bool:
    return entry.is_dir(follow_symlinks=False) and not _SKIPPED.fullmatch(entry.name)


def has_code(path: Path) -> bool:
    """Return whether ``path`` is a source code file, or a directory that contains one."""
    files = islice(project_files(path), FILES_MAX) if os.path.isdir(path) else [path]  # noqa: PTH112 (Path may raise)
    return any(_CODE.fullmatch(file.suffix) for file in files)


def words_of(name: object) -> list[str]:
    """The lowercase words of a name or path."""
    return re.findall(r"[a-z0-9]+", str(name).lower())


def peek_documents(path: Path, keyword: str = "") -> list[Any]:
    """Parse a file's YAML documents without raising errors.

    Return an empty list if the file is too large, unreadable or invalid, or does not contain the regular expression
    ``keyword``.
    """
    with suppress(CtlError, yaml_reader.YamlError, OSError):
        if path.is_file() and re.search(keyword, text := read_text(path, HEAD_BYTES)):
            return yaml_reader.load(text, _ANY_PROGRAM, ignore_warning)
    return []


def peek_mapping(path: Path, keyword: str = "") -> dict[str, Any]:
    """Return a file's first YAML document if it is a mapping, and an empty dict otherwise."""
    documents = peek_documents(path, keyword)
    return documents[0] if documents and isinstance(documents[0], dict) else {}


def peek_objects(files: Iterable[Path], keyword: str = "") -> list[dict[str, Any]]:
    """Return the documents in ``files`` that have an apiVersion and a kind. Their other fields may be malformed."""
    documents = [item for file in files for item in peek_documents(file, keyword) if isinstance(item, dict)]
    return [item for item in documents if all(isinstance(item.get(key), str) for key in ("apiVersion", "kind"))]


def has_compose_name(path: Path) -> bool:
    """Whether a file is named like compose.yaml or docker-compose.dev.yml."""
    return bool(_COMPOSE_NAME.fullmatch(path.name))


def is_compose_file(path: Path) -> bool:
    """Return whether a file passed by the user is a Compose file, judging by its name and top-level keys."""
    if has_compose_name(path):
        return True
    keys = set(peek_mapping(path))
    if not keys and path.is_file():  # Compose should report the syntax error of its file
        with suppress(CtlError):
            text = read_text(path, HEAD_BYTES)
            keys = set(re.findall(r"^(\w+):", text, re.M))
    return "kind" not in keys and bool(keys & COMPOSE_SECTIONS)


def is_skaffold_file(path: Path) -> bool:
    """Return whether a file is a Skaffold configuration, judging by its apiVersion or else its name."""
    keyword = "" if path.stem == "skaffold" else "skaffold/"
    version = peek_mapping(path, keyword).get("apiVersion")
    if version:
        return str(version).startswith("skaffold/")
    return path.name in ("skaffold.yaml", "skaffold.yml") and path.is_file()


def is_other_configuration(path: Path) -> bool:
    """Return whether a file is definitely not a Kubernetes manifest.

    The result is False for a malformed manifest, because skipping the file would delete its objects from the cluster.
    """
    documents = peek_documents(path)
    if not documents:
        return has_compose_name(path) or is_skaffold_file(path)
    return not any(_may_be_object(document) for document in documents)


def is_manifest(path: Path) -> bool:
    """Whether a file seems to contain objects for a cluster."""
    return has_objects(path) and not is_other_configuration(path)


def _may_be_object(document: object) -> bool:
    if isinstance(document, list):
        return any(isinstance(item, dict) and "apiVersion" in item for item in document)
    if not isinstance(document, dict):
        return True
    version = str(document.get("apiVersion"))
    is_kubeconfig = version == "v1" and document.get("kind") == "Config"
    if is_kubeconfig or _TOOL_VERSION.fullmatch(version):
        return False
    # Two keys suffice, so that a misspelled apiVersion or kind is reported instead of skipped.
    required_count = 2 if len(document) > 1 else 1
    return len(document.keys() & _OBJECT_KEYS) >= required_count
