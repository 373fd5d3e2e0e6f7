"""Builds a kustomization with an installed ``kustomize`` or ``kubectl``, if this package refuses it."""

import os
import shlex
import shutil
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

PROGRAMS = {"kustomize": "build", "kubectl": "kustomize"}
"""In order of preference, with the command that builds."""
DELEGATED = "KNARR_KUSTOMIZE_DELEGATED"
"""Set for the program. If ``kubectl`` is a link to ``ctl``, it then does not run itself again."""
PLUGIN_FIELDS = ("generators", "transformers", "validators")
"""The files of these fields name further files. All fields are in lower case, since kustomize ignores their case."""
BASE_FIELDS = ("resources", "bases", "components", *PLUGIN_FIELDS)
FILE_FIELDS = (
    *BASE_FIELDS,
    *("crds", "configurations", "patchesstrategicmerge", "path", "paths", "files", "env", "envs"),
    *("valuesfile", "additionalvaluesfiles", "values"),
)


def build_externally(directory: Directory, refusal: KustomizeError) -> str:
    """What kustomize prints for the directory. It may run helm and git, but no plugin. Raises CtlError.

    If kustomize refuses it too or is not installed, ``refusal`` is the error, unless only kustomize can tell.
    """
    program = next(filter(shutil.which, PROGRAMS), None)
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
    """Another program does not report what it reads, so count every file of the kustomizations that it may read."""
    directory.add_all_sources()
    settings = [item for name in NAMES for item in _read_settings(directory.path / name)]
    for field, name in _texts(settings):
        if field in BASE_FIELDS and directory.has_directory(name):
            with suppress(KustomizeError):  # kustomize reports a cycle
                _add_possible_sources(directory.enter(name))


def _require_small_inputs(directory: Path, seen: set[str]) -> None:
    """Check each file and chart that a kustomization or one of its bases names. Raises CtlError."""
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
    """The documents of a file, if it has any. kustomize reports a file that is invalid."""
    require_small_file(file)
    with suppress(CtlError, OSError, ValueError):
        return [*yaml_documents(read_text(file), [])]
    return []


def _texts(value: object, field: str = "") -> Iterator[tuple[str, str]]:
    """All strings, each with the name of its field in lower case."""
    if isinstance(value, str):
        yield field, value
    elif isinstance(value, dict) and field != "valuesinline":
        for key, item in value.items():
            yield from _texts(item, str(key).lower())
    elif isinstance(value, list):
        for item in value:
            yield from _texts(item, field)
