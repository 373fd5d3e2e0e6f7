import shutil
from pathlib import Path

import pytest

from knarr import TemporaryCluster

UPSTREAM = pytest.param("kubernetes", marks=[pytest.mark.long, pytest.mark.needs("kube-apiserver")])


@pytest.fixture(scope="module", params=["own", UPSTREAM])
def cluster(request):
    programs = None if request.param == "own" else Path(shutil.which("kube-apiserver")).resolve().parent
    with TemporaryCluster(containers=False, kubernetes=programs) as started:
        yield started


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(shutil.copytree(Path(__file__).with_name("project"), tmp_path / "project"))
