"""Renders a Helm release, and writes the modified objects to a temporary chart for Helm to install.

A post-renderer would not be enough, because Helm 3 does not pass hooks to it, and hooks need the locally built images
too.
"""

import json
import re
from collections.abc import Sequence
from pathlib import Path

import yaml

from knarr.control.api.serialization.documents import Document
from knarr.ctl.client.helm.history import HISTORY_MAX, Record
from knarr.ctl.client.helm.program import helm_version, run_helm
from knarr.ctl.client.objects.charts import CHART_FILE, Release, in_namespace, parse_objects
from knarr.ctl.dev.project.documents import PROJECT

HOOK_TIMEOUT = "1h"
"""Helm's timeout for hooks. It can be long, because hook status is shown live and a new edit interrupts Helm."""


_WORD = re.compile(r"(?!(?:y|n|yes|no|on|off|true|false|null)$)[a-z][\w./:-]*", re.IGNORECASE | re.ASCII)


class _Dumper(yaml.SafeDumper):
    """A YAML dumper that quotes every string except simple words.

    Otherwise Go's parser could read a string as another type, and Helm could trim a trailing block scalar.
    """


def _represent_text(dumper: _Dumper, text: str) -> yaml.ScalarNode:
    style = "" if _WORD.fullmatch(text) else '"'
    return dumper.represent_scalar("tag:yaml.org,2002:str", text, style)


_Dumper.add_representer(str, _represent_text)


def to_yaml(data: Document) -> str:
    """Serialize data as YAML that Helm parses without changing any value."""
    return str(yaml.dump(data, Dumper=_Dumper, sort_keys=False, width=1 << 30))


def render(release: Release, is_upgrade: bool) -> Record:
    """Run a server-side Helm dry run, and return the resulting release record. Raises HelmError."""
    args = [*_command(is_upgrade), "--dry-run=server", "--output=json", *release.arguments()]
    output = run_helm(args, release.kubeconfig)
    last_line = output.rstrip().rpartition("\n")[2]  # a download reports its progress first
    return dict(json.loads(last_line))


def objects_of(record: Record) -> list[Document]:
    """Return the manifests of all objects and hooks in a Helm release record."""
    texts = [record.get("manifest", "")]
    texts += [hook["manifest"] for hook in record.get("hooks") or ()]
    documents = []
    for text in texts:
        for document in parse_objects(text):
            # A hook may be of a kind that the release has yet to define.
            placed = in_namespace([document], record["namespace"])
            documents.append(placed[0] if placed else document)
    return documents


def write_chart(directory: Path, record: Record, documents: Sequence[Document]) -> None:
    """Write a chart that renders exactly ``documents``.

    It has the metadata, values and notes of ``record``.
    """
    metadata = dict(record["chart"]["metadata"])
    # The objects of subcharts are already rendered, and helm would fail for a dependency that is
    # not in charts/.
    metadata.pop("dependencies", None)
    files = {
        "values.yaml": to_yaml(record.get("config") or {}),
        f"chart/{CHART_FILE}": to_yaml(metadata),
        "chart/values.yaml": to_yaml(record["chart"].get("values") or {}),
        "chart/templates/NOTES.txt": _literal(record["info"].get("notes", "")),
    }
    for number, document in enumerate(documents):
        # helm sorts templates by name, so the zeros keep the objects of one kind in their order.
        files[f"chart/templates/{number:04}.yaml"] = _literal(to_yaml(document))
    (directory / "chart/templates").mkdir(parents=True)
    for name, text in files.items():
        (directory / name).write_text(text, encoding="utf-8")


def deploy_arguments(directory: Path, release: Release, project: str, is_upgrade: bool) -> list[str]:
    """Return the Helm arguments that install or upgrade a release from the temporary chart in ``directory``."""
    flags = [
        f"--values={directory}/values.yaml",
        f"--labels={PROJECT}={project}",
        f"--timeout={HOOK_TIMEOUT}",
        "--disable-openapi-validation",  # ``render`` has validated the objects
    ]
    chart = str(directory / "chart")
    written = Release(release.kubeconfig, release.namespace, release.name, flags, chart)
    return [*_command(is_upgrade), *written.arguments()]


def _command(is_upgrade: bool) -> list[str]:
    if is_upgrade:
        # An upgrade without values would reuse the previous ones, so removing the last --set would
        # have no effect.
        command = ["upgrade", "--reset-values", f"--history-max={HISTORY_MAX}"]
    else:
        command = ["install"]
    if helm_version() >= (4, 0):
        # Server-side apply would conflict with 'kubectl scale', and never remove a field from an
        # adopted object.
        command.append("--server-side=false")
    return command


def _literal(text: str) -> str:
    """Escape ``text`` so that a Go template outputs it unchanged."""
    return text.replace("{{", '{{"{{"}}')
