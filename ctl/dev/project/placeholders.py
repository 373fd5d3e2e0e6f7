"""Finds the parts of a chart or manifest that the user must fill in, such as image names and required values."""

import re
import shlex
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from knarr.control.api.serialization.documents import Document
from knarr.cri_runtime.images.errors import InvalidReference
from knarr.cri_runtime.images.oci.reference import parse
from knarr.ctl.client.objects.charts import Release
from knarr.ctl.dev.project.discovery.files import peek_mapping, words_of
from knarr.ctl.dev.project.questions import EnterVariable
from knarr.ctl.lib.console.text_files import read_text
from knarr.ctl.lib.errors import CtlError

_IMAGE_KEY = re.compile("image|repo|registry|tag|name|version", re.IGNORECASE)
_FAILED_TEMPLATE = re.compile(r"execution error at \([^/]+/([^:()]+):(\d+):\d+\): (.*)")
_REQUIRED = re.compile(
    r'required\s+"[^"]*"\s+\$?\.Values\.([\w.]+)'  # as a call
    r"|\.Values\.([\w.]+)\s*\|\s*required\b"  # in a pipeline
)
_SWITCH = re.compile(r"\s*\{\{-?\s*if\s+\$?\.Values\.([\w.]+)\s*-?\}\}")
_KIND = re.compile(r"""^kind: +["']?([^\s"']+)""", re.MULTILINE)
_DEFINITION = re.compile(r"\{\{-?\s*define\b")


class _TemplateFailure(NamedTuple):
    """The location and message of an error raised by a Helm template."""

    file: str
    line_number: int
    reason: str


def is_placeholder(image: str) -> bool:
    """Return whether a string is not a valid image name, such as ``<REGISTRY>/app`` or ``${IMAGE}``."""
    try:
        parse(image)
    except InvalidReference:
        return True
    return False


def keys_of_placeholder(image: str, releases: Sequence[Release]) -> list[str]:
    """Return the keys of the Helm values that make an image name invalid."""
    values: dict[str, str] = {}
    for release in releases:
        for file in (Path(release.chart, "values.yaml"), *release.files()):
            values.update(_leaves(peek_mapping(file), ""))
    invalid = []
    empty: dict[str, str] = {}
    unset = []
    for key, value in values.items():
        last_part = key.rpartition(".")[2]
        if not _IMAGE_KEY.search(last_part):
            continue
        if value and value in image and is_placeholder(value):
            invalid.append(key)
        if not value and _is_empty_part(last_part, image):
            empty.setdefault(last_part, key)
        if not value and last_part.lower().endswith("image") and re.fullmatch("<[^/]+>", image):
            unset.append(key)
    # Of several unset images, only that of the workload's name is known to be this one.
    if len(unset) > 1:
        unset = [key for key in unset if set(words_of(key)) & set(words_of(image))]
    return invalid or list(empty.values()) or unset


def _is_empty_part(name: str, image: str) -> bool:
    """Return whether ``image`` lacks the registry or repository that the Helm value ``name`` should provide."""
    if name.lower().endswith("registry"):
        return image.startswith("/")
    return name.lower().endswith("repository") and bool(re.search(r"(^|/)(:|$)", image))


def find_enabling_value(chart: str, document: Document) -> str:
    """Return the Helm value that enables all templates for the object's kind, or an empty string.

    Each such template must start with ``{{ if .Values.NAME }}``.
    """
    switches = set()
    for text in _read_templates(chart, document["kind"]).values():
        match = _SWITCH.match(text)
        switches.add(match[1] if match else "")
    return switches.pop() if len(switches) == 1 else ""


def find_own_templates(chart: str, document: Document) -> list[Path]:
    """Return the template files for the object's kind, or [] if any also contains another kind or a ``define``."""
    templates = _read_templates(chart, document["kind"])
    for text in templates.values():
        if set(_KIND.findall(text)) != {document["kind"]} or _DEFINITION.search(text):
            return []
    return list(templates)


def _read_templates(chart: str, kind: str) -> dict[Path, str]:
    """Return the text of each chart template that contains an object of ``kind``, keyed by path."""
    templates = {}
    for path in Path(chart).glob("templates/**/*.y*ml"):
        text = read_text(path) if path.is_file() else ""
        if kind in _KIND.findall(text):
            templates[path] = text
    return templates


def set_flag(key: str, value: str) -> str:
    """Return a ``--set-string`` flag for Helm, with special characters in the value escaped."""
    escaped = re.sub(r"([\\,{])", r"\\\1", value)
    return f"--set-string={key}={escaped}"


def ask_for_value(error: str, chart: str) -> EnterVariable | None:
    """Turn Helm's error about a required value into a question. Return None if the value cannot be identified."""
    failure = _parse_template_failure(error)
    if not failure:
        return None
    try:
        lines = read_text(Path(chart, failure.file)).splitlines()
        line = lines[failure.line_number - 1]
    except (CtlError, IndexError):
        return None
    match = _REQUIRED.search(line)
    if not match:
        return None
    key = match[1] or match[2]
    subject = f"value {key} ({failure.reason})"
    flag = shlex.join(["--set", f"{key}=VALUE"])
    problem = f"the chart requires the {subject}: specify {flag}, or a file with --values"
    return EnterVariable(problem, f"The chart's {subject}:", key, is_for_chart=True)


def _parse_template_failure(error: str) -> _TemplateFailure | None:
    # Only rendering shows which ``required`` fails, and helm exits with 1 for every error. So its
    # message is the only source. If the wording changes, the user sees that message instead.
    match = _FAILED_TEMPLATE.search(error)
    if not match:
        return None
    return _TemplateFailure(file=match[1], line_number=int(match[2]), reason=match[3].strip())


def _leaves(values: dict[str, object], prefix: str) -> Iterator[tuple[str, str]]:
    for key, value in values.items():
        if isinstance(value, dict) and prefix.count(".") < 10:  # anchors may form a cycle
            yield from _leaves(value, f"{prefix}{key}.")
        elif value is None or isinstance(value, str):
            yield f"{prefix}{key}", value or ""
