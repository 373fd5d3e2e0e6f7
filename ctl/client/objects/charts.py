"""Renders a Helm chart with the installed ``helm``, and orders its hooks as ``helm install`` runs them.

No release is recorded: the caller applies the objects. Templates see the cluster, so ``lookup`` and ``.Capabilities``
work, and a chart that looks up its generated password keeps it.
"""

import os
import re
import shutil
import subprocess
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from control.api.codec import DecodeError, yaml_documents
from ctl.client.objects.manifests import Rendered, read_manifests
from ctl.lib.console.text_files import read_text
from ctl.lib.errors import fail

CHART_FILE = "Chart.yaml"
HOOK, WEIGHT = "helm.sh/hook", "helm.sh/hook-weight"
PRE_INSTALL, POST_INSTALL = "pre-install", "post-install"
INSTALL_HINT = (
    "install it from https://helm.sh/docs/intro/install/, or with 'conda install -c conda-forge kubernetes-helm', "
    "and put it on your PATH"
)
NO_CLUSTER = Path(os.devnull)
TIMEOUT_S = 120
_FINAL_ERROR = re.compile("cluster unreachable|connection refused|error calling lookup|execution error at")
"""The cluster is down, or a template has rejected what it found there. Rendering without it would hide that."""

Document = dict[str, Any]


@dataclass(frozen=True)
class Release:
    """One Helm release. The default name is the chart's."""

    kubeconfig: Path
    """``NO_CLUSTER`` renders the chart without a cluster."""
    namespace: str
    name: str = ""
    flags: Sequence[str] = ()
    """helm's flags for values, each as one word: ``--values=FILE``, ``--set=KEY=VALUE``, ``--set-file=...``."""
    chart: str = ""
    """A directory, a .tgz file, ``REPOSITORY/NAME``, a URL, or a name in ``repo``."""
    repo: str = ""
    version: str = ""


def is_chart(path: Path) -> bool:
    """Whether a path is the directory of a chart, or a packaged chart."""
    return (path / CHART_FILE).is_file() or (path.suffix == ".tgz" and path.is_file())


def read_chart(path: Path, release: Release, warn: Callable[[str], object]) -> list[Document]:
    """The objects of a chart with its install hooks, in order. The other hooks are named. Raises CtlError."""
    text = Rendered(f"the chart {path}", _render(path, release, warn))
    documents = [manifest.known_fields() for manifest in read_manifests([text], validation="warn")]
    skipped = [document for document in documents if _events(document) and not hook_position(document)[0]]
    if skipped:
        names = (f"{_name(item)} ({', '.join(_events(item))})" for item in skipped)
        warn(f"only {PRE_INSTALL} and {POST_INSTALL} hooks are run, not {', '.join(names)}")
    return sorted((document for document in documents if document not in skipped), key=hook_position)


def hook_position(document: Document) -> tuple[int, int, str]:
    """The sort key of an object. It starts with -1 for a pre-install hook, 1 for a post-install hook, and else 0."""
    events = _events(document)
    if document["kind"] == "CustomResourceDefinition" and not events:  # hooks may be of its kind
        return -2, 0, ""
    if PRE_INSTALL not in events and POST_INSTALL not in events:
        return 0, 0, ""
    try:
        weight = int(document["metadata"]["annotations"].get(WEIGHT) or 0)
    except ValueError:  # as in Helm
        weight = 0
    return -1 if PRE_INSTALL in events else 1, weight, "" if not is_awaited(document) else _name(document)


def is_auxiliary(document: Document) -> bool:
    """Whether an object is a hook that no installation runs, such as a test."""
    return bool(events := _events(document)) and not {PRE_INSTALL, POST_INSTALL} & {*events}


def is_awaited(document: Document) -> bool:
    """Whether an object is a hook that must complete before the next object is applied."""
    return document["kind"] in ("Job", "Pod") and bool({PRE_INSTALL, POST_INSTALL} & {*_events(document)})


def _events(document: Document) -> list[str]:
    annotations = (document.get("metadata") or {}).get("annotations") or {}
    return [event.strip().lower() for event in (annotations.get(HOOK) or "").split(",") if event.strip()]


def _name(document: Document) -> str:
    return f"{document['kind'].lower()}/{document['metadata'].get('name', '')}"


def _render(path: Path, release: Release, warn: Callable[[str], object]) -> str:
    if not shutil.which("helm"):
        fail(f"{path} is a Helm chart, which needs helm: {INSTALL_HINT}")
    chart = str(path.absolute())  # helm would take a relative one for REPOSITORY/NAME
    command = ["template", f"--namespace={release.namespace}", "--include-crds", *release.flags]
    positionals = ["--", release.name or _chart_name(chart, release), chart]
    result = _helm([*command, "--dry-run=server", "--take-ownership", *positionals], release)
    if result.returncode and "unknown flag: --take-ownership" in result.stderr:  # before Helm 3.17
        result = _helm([*command, "--dry-run=server", *positionals], release)
    if result.returncode and not _FINAL_ERROR.search(cause := _error_of(result)):
        result = _helm([*command, *positionals], release)  # the cluster may lack the chart's own CRDs
        if not result.returncode:
            warn(
                f"{path} is rendered without the cluster, so lookup finds nothing, generated passwords may change, and "
                f".Capabilities has helm's defaults. The dry run failed: {cause}"
            )
    if result.returncode:
        fail(f"helm cannot render {path}: {_error_of(result)}")
    return result.stdout


def _error_of(result: "subprocess.CompletedProcess[str]") -> str:
    lines = [line for line in result.stderr.splitlines() if line and not line.startswith(("Use --debug", "level="))]
    return "\n".join(lines).removeprefix("Error: ")


def _chart_name(chart: str, release: Release) -> str:
    """Objects are named after the release, so helm reads the name if our stricter parser cannot."""
    with suppress(DecodeError, LookupError, TypeError):
        if (file := Path(chart, CHART_FILE)).is_file():
            return _name_in(read_text(file))
    if (result := _helm(["show", "chart", chart], release)).returncode:
        fail(f"helm cannot render {chart}: {_error_of(result)}")
    return _name_in(result.stdout)


def _name_in(metadata: str) -> str:
    return str(yaml_documents(metadata)[0]["name"]).lower().replace("_", "-")


def _helm(args: Sequence[str], release: Release) -> "subprocess.CompletedProcess[str]":
    """Run helm for the release's cluster, whichever the user's variables select."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("HELM_KUBE")}
    try:
        return subprocess.run(
            ["helm", *args],
            env=environment | {"KUBECONFIG": str(release.kubeconfig)},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            encoding="utf-8",
            errors="replace",
            timeout=TIMEOUT_S,
            check=False,
        )
    except subprocess.TimeoutExpired:
        fail(f"helm did not finish within {TIMEOUT_S} seconds")
    except OSError as err:
        fail(f"cannot run helm ({err.strerror}): {INSTALL_HINT}")
