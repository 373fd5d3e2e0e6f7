"""``minikube delete`` deletes only the clusters that ``minikube start`` has created."""

import pytest

from knarr.ctl.kind import deletion
from knarr.ctl.kind.program import KIND
from knarr.ctl.lib.directories import remove_tree
from knarr.ctl.local.state import named_clusters
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import write_settings
from knarr.ctl.main import exit_code_of
from knarr.ctl.minikube.program import MINIKUBE

CLUSTERS = {
    "state": Settings("minikube", "192.0.2.1"),
    "clusters/kind": Settings("kind-control-plane", "192.0.2.1", cluster_name="kind"),
    "clusters/minikube": Settings("minikube", "192.0.2.1", cluster_name="minikube"),
    "clusters/second": Settings("second", "192.0.2.1", cluster_name="second"),
}


@pytest.mark.parametrize(
    ("program", "line", "deleted"),
    [
        (MINIKUBE, "delete", ["clusters/minikube"]),
        (MINIKUBE, "-p second delete --purge", ["clusters/second"]),
        (MINIKUBE, "delete --all --purge", ["clusters/minikube", "clusters/second"]),
        *((MINIKUBE, f"delete -p {name}", []) for name in ("knarr", "kind", "..", "../state")),
        (KIND, "delete clusters --all", ["clusters/kind"]),
    ],
)
def test_the_default_cluster_and_its_engine_are_never_deleted(tmp_path, monkeypatch, program, line, deleted):
    monkeypatch.setenv("KNARR_STATE_DIR", str(tmp_path / "state"))
    monkeypatch.setenv(named_clusters.VARIABLE, str(tmp_path / "clusters"))
    monkeypatch.setattr("knarr.ctl.lib.defaults.STATE_DIR", str(tmp_path / "state"))
    monkeypatch.setattr(deletion, "_purge", lambda layout: remove_tree(layout.state_dir))
    for name, settings in CLUSTERS.items():
        (tmp_path / name / "volumes/data").mkdir(parents=True)
        write_settings(Layout(tmp_path / name), settings)
    assert exit_code_of(line.split(), program=program) == 0
    assert [name for name in CLUSTERS if not (tmp_path / name / "volumes/data").exists()] == deleted
