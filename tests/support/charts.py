"""Both major versions of Helm, and the parts of small charts."""

import json
import os
from pathlib import Path

import pytest

from support import programs

HELM_3 = Path(__file__).parents[2] / ".venv/helm3/bin/helm"
BOTH_VERSIONS = pytest.mark.parametrize("helm", [3, 4], indirect=True)
METADATA = "{apiVersion: v2, name: shop, version: 1.2.3}"
PASSWORD = """
apiVersion: v1
kind: Secret
metadata: {name: login}
data:
  password: {{ lookup "v1" "Secret" .Release.Namespace "login" | dig "data" "password" (randAlpha 9 | b64enc) }}
"""


def mainly_with(version: int) -> pytest.MarkDecorator:
    """Run a test with one version, and with the other only among the long tests."""
    versions = [pytest.param(item, marks=() if item == version else pytest.mark.long) for item in (3, 4)]
    return pytest.mark.parametrize("helm", versions, indirect=True)


@pytest.fixture
def helm(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Put the version of the parameter on the PATH, which usually has Helm 4."""
    if request.param == 3:
        programs.require(str(HELM_3))
        monkeypatch.setenv("PATH", str(HELM_3.parent), prepend=os.pathsep)


def definition(group: str) -> str:
    """A CustomResourceDefinition of the kind Note, with any fields."""
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    spec = {"group": group, "scope": "Namespaced", "names": {"kind": "Note", "plural": "notes"}}
    spec["versions"] = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
    head = {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition"}
    return json.dumps(head | {"metadata": {"name": f"notes.{group}"}, "spec": spec})
