"""Finds the parts of a chart or manifest that the user must fill in, such as image names and required values."""

import re
import shlex
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from knarr.ctl.client.objects.charts import CHART_FILE, Release
from knarr.ctl.dev.project.chart_dependencies import DEPENDENCY_FILES, read_archive, read_dependencies
from knarr.ctl.dev.project.discovery.files import peek_mapping, words_of
from knarr.ctl.dev.project.questions import EnterVariable
from knarr.ctl.dev.project.tokens import is_placeholder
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


class Template(NamedTuple):
    """A template file of a Helm chart. ``path`` may point inside the archive of a subchart.

    ``prefix`` is the prefix of a subchart's keys in the parent's values, such as "redis.". It is "" for the main chart.
    """

    path: Path
    text: str
    prefix: str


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


def read_templates(chart: Path, prefix: str = "") -> list[Template]:
    """Return the templates of a chart and of its subcharts."""
    paths = [path for path in chart.glob("templates/**/*.y*ml") if path.is_file()]
    templates = [Template(path, read_text(path), prefix) for path in paths]
    dependencies = [item for file in DEPENDENCY_FILES for item in read_dependencies(chart, [file])]
    aliases = {item.name: item.alias for item in dependencies if item.alias}
    for path in sorted(chart.glob("charts/*")):
        if path.is_dir() and not chart.resolve().is_relative_to(path.resolve()):  # a link may form a cycle
            name = str(peek_mapping(path / CHART_FILE).get("name"))
            templates += read_templates(path, f"{prefix}{aliases.get(name, name)}.")
        for member, content in read_archive(path).items():
            if match := re.fullmatch(r"([^/]+)/((?:charts/[^/]+/)*)templates/.*\.ya?ml", member):
                names = [aliases.get(match[1], match[1]), *match[2].split("/")[1::2]]
                text = content.decode(errors="replace")
                templates.append(Template(path / member, text, f"{prefix}{'.'.join(names)}."))
    return templates


def find_enabling_value(templates: Sequence[Template], kind: str) -> str:
    """Return the Helm value that enables all templates for a kind, or an empty string.

    Each such template must start with ``{{ if .Values.NAME }}``.
    """
    switches = set()
    for _, text, prefix in _of_kind(templates, kind):
        match = _SWITCH.match(text)
        switches.add("" if not match else match[1] if match[1].startswith("global.") else prefix + match[1])
    return switches.pop() if len(switches) == 1 else ""


def find_own_templates(templates: Sequence[Template], kind: str) -> list[Path]:
    """Return the template files that contain only objects of ``kind``, without other kinds or a ``define``.

    If the main chart has a file that mixes ``kind`` with such content, return an empty list. A mixed file in a subchart
    is just skipped, because the subchart may be disabled.
    """
    found = _of_kind(templates, kind)
    mixed = [item for item in found if set(_KIND.findall(item.text)) != {kind} or _DEFINITION.search(item.text)]
    if any(not item.prefix for item in mixed):
        return []
    return [item.path for item in found if item not in mixed]


def _of_kind(templates: Sequence[Template], kind: str) -> list[Template]:
    return [item for item in templates if kind in _KIND.findall(item.text)]


def set_flag(key: str, value: str) -> str:
    """Return a ``--set-string`` flag for Helm, with special characters in the value escaped."""
    escaped = re.sub(r"([\\,{])", r"\\\1", value)
    return f"--set-string={key}={escaped}"


def ask_for_value(error: str, chart: str) -> EnterVariable | None:
    """Turn Helm's error about a required value into a question. Return None if the value cannot be identified."""
    # Only rendering shows which ``required`` call fails, and Helm exits with 1 for every error, so its message has to
    # be parsed. If Helm changes the wording, the user sees the message instead of a question.
    failure = _FAILED_TEMPLATE.search(error)
    if not failure:
        return None
    file, line_number, reason = failure.groups()
    try:
        line = read_text(Path(chart, file)).splitlines()[int(line_number) - 1]
    except CtlError, IndexError:
        return None
    match = _REQUIRED.search(line)
    if not match:
        return None
    key = match[1] or match[2]
    subject = f"value {key} ({reason.strip()})"
    flag = shlex.join(["--set", f"{key}=VALUE"])
    problem = f"the chart requires the {subject}: specify {flag}, or a file with --values"
    return EnterVariable(problem, f"The chart's {subject}:", key, is_for_chart=True)


def _leaves(values: dict[str, object], prefix: str) -> Iterator[tuple[str, str]]:
    for key, value in values.items():
        if isinstance(value, dict) and prefix.count(".") < 10:  # anchors may form a cycle
            yield from _leaves(value, f"{prefix}{key}.")
        elif value is None or isinstance(value, str):
            yield f"{prefix}{key}", value or ""
