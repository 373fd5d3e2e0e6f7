"""Describes a Helm release, and previews its objects with ``helm template``.

A preview shows which images and kinds a chart needs. Its objects are never applied, because it may have been rendered
without the cluster, where ``lookup`` does not find a generated password.
"""

import os
import re
import shlex
import shutil
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import NamedTuple

from knarr.control.api.codec import DecodeError, yaml_documents
from knarr.control.api.kinds import UnknownKind, by_kind
from knarr.control.api.meta import condition_is
from knarr.control.api.serialization.documents import Document, Manifest
from knarr.control.client import Client
from knarr.ctl.client.helm.program import HelmError, helm_version, run_helm
from knarr.ctl.lib.console.text_files import read_text, warn_about
from knarr.ctl.lib.errors import CtlError, fail
from knarr.ctl.lib.handed_files import require_small_chart, require_small_file
from knarr.ctl.lib.parsing.cluster_hints import HELM_HINT
from knarr.installation.release import KUBERNETES_MINOR
from knarr.rpc.blocking_client import run_blocking

CHART_FILE = "Chart.yaml"
HOOK = "helm.sh/hook"
DELETE_POLICY = "helm.sh/hook-delete-policy"
INSTALL_EVENTS = {"pre-install", "post-install"}
UPGRADE_EVENTS = {"pre-upgrade", "post-upgrade"}
NO_CLUSTER = Path(os.devnull)
OFFLINE_VERSION = f"{KUBERNETES_MINOR}.0"
"""The Kubernetes version to assume when rendering without a cluster. Some helm builds would default to 1.20."""
ESTABLISHED_S = 30
# helm exits with 1 for every error, so only its text tells them apart.
_MISSING_DEPENDENCY = re.compile("missing in charts/ directory")
_FINAL_ERROR = re.compile("cluster unreachable|connection refused|error calling lookup|execution error at")
"""Matches helm errors that must be reported, instead of being hidden by rendering again without the cluster."""
_FIRST_TEMPLATE = re.compile(r"^(?=---\n# Source: [^/\n]+/(?:charts/[^/\n]+/)*templates/)", re.MULTILINE)


class ChartError(CtlError):
    """helm is not installed, or cannot process a chart."""


@dataclass(frozen=True)
class Release:
    """A Helm release. Its name defaults to the chart's name."""

    kubeconfig: Path
    """The kubeconfig to pass to helm, or ``NO_CLUSTER`` to render the chart offline."""
    namespace: str
    name: str = ""
    flags: Sequence[str] = ()
    """helm's flags for values, each as one word: ``--values=FILE``, ``--set=KEY=VALUE``, ``--set-file=...``."""
    chart: str = ""
    """A directory, a .tgz file, ``REPOSITORY/NAME``, a URL, or a name in ``repo``."""
    repo: str = ""
    version: str = ""
    updates_dependencies: bool = True
    """Whether ``ctl dev`` may update the dependencies in the chart's charts/ directory."""

    def arguments(self) -> list[str]:
        """Return the arguments that ``helm install``, ``helm upgrade`` and ``helm template`` have in common."""
        *flags, chart = _source(self)
        return [f"--namespace={self.namespace}", *self.flags, *flags, self.name, chart]

    def files(self) -> list[Path]:
        """Return the local files that the ``--values`` and ``--set-file`` flags refer to."""
        names = []
        for flag, _, text in (word.partition("=") for word in self.flags):
            if flag == "--values":
                names += text.split(",")
            elif flag == "--set-file":
                names += [item.rpartition("=")[2] for item in text.split(",")]
        return [Path(name) for name in names if name and "://" not in name]


class Preview(NamedTuple):
    """A rendered chart, split into the objects from its crds/ directories and from its templates, including hooks."""

    definitions: list[Document]
    objects: list[Document]


def is_chart(path: Path) -> bool:
    """Whether a path is the directory of a chart, or a packaged chart."""
    return (path / CHART_FILE).is_file() or (path.suffix == ".tgz" and path.is_file())


def hook_events(document: Document) -> set[str]:
    """Return an object's Helm hook events, such as ``pre-install``. The set is empty for an ordinary object."""
    annotations = (document.get("metadata") or {}).get("annotations") or {}
    return {event.strip().lower() for event in str(annotations.get(HOOK) or "").split(",")} - {""}


def is_auxiliary(document: Document) -> bool:
    """Return whether an object is a Helm hook that does not run during installation, such as a test."""
    return bool(events := hook_events(document)) and not events & INSTALL_EVENTS


def with_name(release: Release) -> Release:
    """Return the release, with the chart's name filled in if it has no name. Raises CtlError."""
    if not shutil.which("helm"):
        raise ChartError(f"{release.chart} is a Helm chart, which needs helm: {HELM_HINT}")
    for file in release.files():
        require_small_file(file)
    if not release.repo and is_chart(Path(release.chart)):
        require_small_chart(Path(release.chart))
    return release if release.name else replace(release, name=_chart_name(release))


def preview(release: Release) -> Preview:
    """Render the objects that installing the release would create. Raises CtlError."""
    try:
        definitions, *objects = _FIRST_TEMPLATE.split(_template(release), maxsplit=1)
        return Preview(parse_objects(definitions), parse_objects("".join(objects)))
    except (HelmError, DecodeError) as err:
        message = f"helm cannot render {release.chart}: {err}"
        if _MISSING_DEPENDENCY.search(message):
            message += f"\nRun: helm dependency build {shlex.quote(release.chart)}"
        raise ChartError(message) from err


def parse_objects(text: str) -> list[Document]:
    """Parse helm's output into objects, which may be of unknown kinds. Raises DecodeError."""
    objects = []
    for data in yaml_documents(text, warn=warn_about("the chart's output")):
        is_list = isinstance(data, dict) and str(data.get("kind")).endswith("List") and "items" in data
        for item in filter(None, (data["items"] or ()) if is_list else [data]):
            fields = {"apiVersion": str, "kind": str, "metadata": dict}
            if not isinstance(item, dict) or not all(isinstance(item.get(key), cls) for key, cls in fields.items()):
                raise DecodeError([("", "an object has no apiVersion, kind or metadata")])
            objects.append(Manifest(None, item).document)
    return objects


def in_namespace(documents: Sequence[Document], namespace: str) -> list[Document]:
    """Set each object's namespace as helm would, and drop objects of unknown kinds."""
    placed = []
    for document in documents:
        with suppress(UnknownKind):
            metadata = dict(document["metadata"])
            declared = metadata.pop("namespace", None)
            if by_kind(document["apiVersion"], document["kind"]).namespaced:
                metadata["namespace"] = declared or namespace
            placed.append(document | {"metadata": metadata})
    return placed


def wait_until_established(client: Client, documents: Sequence[Document]) -> None:
    """Wait until the CRDs among ``documents`` are established. ``client`` must be a blocking client."""
    deadline = time.monotonic() + ESTABLISHED_S
    for document in (item for item in documents if item["kind"] == "CustomResourceDefinition"):
        cls = by_kind(document["apiVersion"], document["kind"]).message
        name = document["metadata"]["name"]
        while not condition_is(run_blocking(client.get(cls, name)).status.conditions, "Established"):
            if time.monotonic() > deadline:
                fail(f"the CustomResourceDefinition {name} is not established: see 'ctl describe crd {name}'")
            time.sleep(0.1)


def _template(release: Release) -> str:
    def run(*flags: str) -> str:
        output = run_helm(["template", "--include-crds", *flags, *release.arguments()], release.kubeconfig)
        return _without_progress(output, "---")

    offline = f"--kube-version={OFFLINE_VERSION}"
    if release.kubeconfig == NO_CLUSTER:
        return run(offline)
    flags = ["--take-ownership"] if helm_version() >= (3, 17) else []
    flags += ["--validate"] if helm_version() < (4, 0) else []  # otherwise .Capabilities has helm's defaults
    try:
        return run("--dry-run=server", *flags)
    except HelmError as err:
        if _FINAL_ERROR.search(str(err)):
            raise
    return run(offline)  # the cluster may lack the chart's own CRDs


def _without_progress(output: str, start: str) -> str:
    """Return helm's output from the first line that begins with ``start``, or "" if there is no such line.

    Some versions of Helm report a chart's download on stdout, before they print the result.
    """
    match = re.search(f"^{start}", output, re.MULTILINE)
    return output[match.start() :] if match else ""


def _source(release: Release) -> list[str]:
    """Return the helm arguments that select the chart."""
    if not release.repo and is_chart(Path(release.chart)):
        # helm could mistake a relative path for REPOSITORY/NAME.
        return ["--", str(Path(release.chart).absolute())]
    return [f"--repo={release.repo}", f"--version={release.version}", "--", release.chart]


def _chart_name(release: Release) -> str:
    """Return the chart's name from Chart.yaml, falling back to ``helm show chart``."""
    with suppress(DecodeError, LookupError, TypeError):
        if (file := Path(release.chart, CHART_FILE)).is_file():
            return _name_in(read_text(file))
    try:
        output = run_helm(["show", "chart", *_source(release)], release.kubeconfig)
        return _name_in(_without_progress(output, "name:"))
    except HelmError as err:
        raise ChartError(f"helm cannot render {release.chart}: {err}") from err


def _name_in(metadata: str) -> str:
    return str(yaml_documents(metadata, [])[0]["name"]).lower().replace("_", "-")
