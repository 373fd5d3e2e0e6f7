"""Falls back to an installed ``kustomize`` or ``kubectl`` when the built-in implementation cannot build a directory."""

import os
import shlex
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from knarr.control.api.codec import yaml_documents
from knarr.ctl.lib.console.text_files import read_text
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.handed_files import require_small_chart, require_small_file
from knarr.ctl.lib.kustomize.files import NAMES, Directory
from knarr.ctl.lib.kustomize.resource import KustomizeError, NeedsKustomize
from knarr.ctl.lib.real_programs import find_real

PROGRAMS = {"kustomize": "build", "kubectl": "kustomize"}
"""The external programs to try, in order, each with its subcommand for building a kustomization."""
DELEGATED = "KNARR_KUSTOMIZE_DELEGATED"
"""An environment variable that prevents infinite recursion when the external ``kubectl`` is a link to ``ctl``."""
PLUGIN_FIELDS = ("generators", "transformers", "validators")
"""The kustomization fields that list plugin configuration files, which may refer to further files."""
# The field names are lowercase, because kustomize matches them case-insensitively.
BASE_FIELDS = ("resources", "bases", "components", *PLUGIN_FIELDS)
FILE_FIELDS = (
    *BASE_FIELDS,
    *("crds", "configurations", "patchesstrategicmerge", "path", "paths", "files", "env", "envs"),
    *("valuesfile", "additionalvaluesfiles", "values"),
)


def build_externally(directory: Directory, refusal: KustomizeError) -> str:
    """Build a directory with an installed kustomize or kubectl, with Helm enabled but plugins disabled.

    ``refusal`` is the built-in implementation's error. It is raised again if the external build fails too, unless it
    only reported an unsupported feature. Raises CtlError.
    """
    program = next(filter(find_real, PROGRAMS), None)
    is_needed = isinstance(refusal, NeedsKustomize)
    if is_needed:
        _add_possible_sources(directory)
    if program is None or DELEGATED in os.environ:
        if not is_needed:
            raise refusal
        raise KustomizeError(f"{refusal} needs kustomize or kubectl: install one of them on your PATH")
    _require_small_inputs(directory.path, set())
    try:
        text = _run([program, PROGRAMS[program], "--enable-helm", str(directory.path)])
    except KustomizeError as err:
        if not is_needed:
            raise refusal from refusal.__cause__  # callers tell a missing file by the cause
        raise KustomizeError(f"{refusal} needs {err}") from err
    if not is_needed:
        _add_possible_sources(directory)
    return text


def _run(command: list[str]) -> str:
    try:
        result = subprocess.run(
            command, env={**os.environ, DELEGATED: "1"}, stdin=subprocess.DEVNULL, capture_output=True, check=False
        )
    except OSError as err:
        raise KustomizeError(f"{command[0]}, which cannot run: {err.strerror}") from err
    if result.returncode:
        errors = result.stderr.decode(errors="replace").strip()
        raise KustomizeError(f"'{shlex.join(command)}', which failed: {errors}")
    return result.stdout.decode()


def _add_possible_sources(directory: Directory) -> None:
    """Record all files of a kustomization and its bases as inputs, since kustomize does not report what it reads."""
    directory.add_all_sources()
    settings = [item for name in NAMES for item in _read_settings(directory.path / name)]
    for field, name in _texts(settings):
        if field in BASE_FIELDS and directory.has_directory(name):
            with suppress(KustomizeError):  # kustomize reports a cycle
                _add_possible_sources(directory.enter(name))


def _require_small_inputs(directory: Path, seen: set[str]) -> None:
    """Raise CtlError if any file or chart that a kustomization or its bases refer to is too large."""
    if (real_path := os.path.realpath(directory)) in seen:
        return
    seen.add(real_path)
    settings = [item for name in NAMES for item in _read_settings(directory / name)]
    plugins = [name for field, name in _texts(settings) if field in PLUGIN_FIELDS]
    settings += [item for name in plugins for item in _read_settings(directory / name)]
    texts = [*_texts(settings)]
    for field, text in (item for item in texts if item[0] in FILE_FIELDS):
        require_small_file(directory / (text.rpartition("=")[2] if field == "files" else text))
        if field in BASE_FIELDS:
            _require_small_inputs(directory / text, seen)
    names = {text for field, text in texts if field in ("name", "chartname")}
    for home in [text for field, text in texts if field == "charthome"] or ["charts"]:
        # kustomize keeps a chart that it has pulled in NAME-VERSION/NAME.
        charts = [file.parent for pattern in ("*", "*/*") for file in (directory / home).glob(f"{pattern}/Chart.yaml")]
        for chart in (chart for chart in charts if chart.name in names):
            require_small_chart(chart)


def _read_settings(file: Path) -> list[object]:
    """Return a file's YAML documents, or an empty list if the file is missing or invalid."""
    require_small_file(file)
    with suppress(CtlError, OSError, ValueError):
        return [*yaml_documents(read_text(file), [])]
    return []


def _texts(value: object, field: str = "") -> Iterator[tuple[str, str]]:
    """Yield every string in a YAML document, paired with the lowercase name of its field."""
    if isinstance(value, str):
        yield field, value
    elif isinstance(value, dict) and field != "valuesinline":
        for key, item in value.items():
            yield from _texts(item, str(key).lower())
    elif isinstance(value, list):
        for item in value:
            yield from _texts(item, field)
