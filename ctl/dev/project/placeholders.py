"""Finds what a chart or a manifest leaves to its user: placeholders for image names, and required values."""

import re
import shlex
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from knarr.cri_runtime.images.errors import InvalidReference
from knarr.cri_runtime.images.oci.reference import parse
from knarr.ctl.client.objects.charts import Release
from knarr.ctl.dev.project.discovery.files import peek_mapping
from knarr.ctl.dev.project.questions import EnterVariable
from knarr.ctl.lib.console.text_files import read_text
from knarr.ctl.lib.errors import CtlError

_IMAGE_KEY = re.compile("image|repo|registry|tag|name|version", re.IGNORECASE)
_FAILED_TEMPLATE = re.compile(r"execution error at \([^/]+/([^:()]+):(\d+):\d+\): (.*)")
_REQUIRED = re.compile(r'required\s+"[^"]*"\s+\$?\.Values\.([\w.]+)|\.Values\.([\w.]+)\s*\|\s*required\b')


def is_placeholder(image: str) -> bool:
    """Whether no image can have this name, as with ``<REGISTRY>/app`` or ``${IMAGE}``. Pure."""
    try:
        parse(image)
    except InvalidReference:
        return True
    return False


def keys_of_placeholder(image: str, releases: Sequence[Release]) -> list[str]:
    """The keys of the charts' values that make an image's name invalid."""
    found: dict[str, str] = {}
    for release in releases:
        for file in (Path(release.chart, "values.yaml"), *release.files()):
            found |= dict(_leaves(peek_mapping(file), ""))
    keys = [key for key in found if _IMAGE_KEY.search(key.rpartition(".")[2])]
    invalid = [key for key in keys if found[key] and found[key] in image and is_placeholder(found[key])]
    empty = [key for key in keys if not found[key] and key.endswith("repository") and image.startswith(":")]
    return invalid or empty[:1]


def set_flag(key: str, value: str) -> str:
    """helm's flag that sets a string, whatever its characters. Pure."""
    escaped = re.sub(r"([\\,{])", r"\\\1", value)
    return f"--set-string={key}={escaped}"


def ask_for_value(error: str, chart: str) -> EnterVariable | None:
    """The question for the value whose absence helm has reported, if its template names it."""
    if not (failure := _FAILED_TEMPLATE.search(error)):
        return None
    with suppress(CtlError, IndexError):
        line = read_text(Path(chart, failure[1])).splitlines()[int(failure[2]) - 1]
        if match := _REQUIRED.search(line):
            key, reason = match[1] or match[2], failure[3].strip()
            remedy = shlex.join(["--set", f"{key}=VALUE"])
            problem = f"the chart requires the value {key} ({reason}): specify {remedy}, or a file with --values"
            return EnterVariable(problem, f"The chart's value {key} ({reason}):", key, is_for_chart=True)
    return None


def _leaves(values: dict[str, object], prefix: str) -> Iterator[tuple[str, str]]:
    for key, value in values.items():
        if isinstance(value, dict) and prefix.count(".") < 10:  # anchors may form a cycle
            yield from _leaves(value, f"{prefix}{key}.")
        elif value is None or isinstance(value, str):
            yield f"{prefix}{key}", value or ""
