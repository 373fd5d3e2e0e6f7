"""The public names of the package ``knarr``."""

import subprocess
import sys
from inspect import signature
from pathlib import Path

import pytest

import knarr

ROOT = Path(__file__).resolve().parents[3]


def test_a_cluster_keeps_its_methods() -> None:
    page = (ROOT / "docs/test/python.md").read_text()
    released = "cut heal kill start pause resume ctl run get client kubeconfig up close"
    assert [name for name in released.split() if not hasattr(knarr.Cluster, name)] == []
    assert all(f"`{name}(" in page for name in released.split()[:6])
    parameters = list(signature(knarr.Cluster).parameters)
    assert parameters[:6] == ["nodes", "rest", "state_dir", "restart", "machines", "control_planes"]


def test_the_public_names_are_documented() -> None:
    page = (ROOT / "docs/test/python.md").read_text()
    assert all(f"| `{name}` |" in page for name in knarr.__all__)
    assert set(knarr.__all__) <= set(dir(knarr))
    with pytest.raises(AttributeError, match="'knarr' has no attribute 'Clutser'"):
        _ = knarr.Clutser


def test_importing_knarr_loads_nothing_else() -> None:
    script = "import sys; before = set(sys.modules); import knarr; print(*(set(sys.modules) - before))"
    result = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True, cwd=ROOT)
    assert set(result.stdout.split()) == {"knarr"}
