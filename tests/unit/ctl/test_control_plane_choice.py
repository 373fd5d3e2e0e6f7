"""The choice of a control plane: its flags, what is saved, and the changes that are refused."""

from dataclasses import replace
from pathlib import Path

import pytest

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.host.supervisor_client import part_of
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import apiserver
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.options import program_flag, switches
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import read_settings, write_settings
from knarr.ctl.local.upstream.binaries import PROGRAMS
from knarr.ctl.local.upstream.choice import ARGS, SWITCHES, choose, saved_on_success
from knarr.ctl.local.upstream.feature_gates import gate_warnings

OWN = Settings("vm", "192.0.2.2", rest=True)


def release(directory: Path, version: str) -> str:
    """Programs that only report a version. The test suite installs just one real release."""
    directory.mkdir(exist_ok=True)
    for name in PROGRAMS:
        (directory / name).write_text(f"#!/bin/sh\necho Kubernetes v{version}\n")
        (directory / name).chmod(0o755)
    return str(directory)


@pytest.fixture
def layout(tmp_path) -> Layout:
    """A stopped cluster of Kubernetes 1.33.4."""
    layout = Layout(tmp_path / "state")
    (layout.state_dir / "store").mkdir(parents=True)
    saved = replace(OWN, kubernetes_dir=release(tmp_path / "old", "1.33.4"), kubernetes_version="1.33.4")
    write_settings(layout, saved)
    layout.data_version.write_text("1.33.4\n")
    return layout


@pytest.mark.parametrize("version", ["1.33.4", "1.33.10", "1.34.0"])
def test_a_patch_or_the_next_minor_version_is_accepted(layout, tmp_path, version) -> None:
    assert choose(layout, {"kubernetes_dir": release(tmp_path / "new", version)})["kubernetes_version"] == version


@pytest.mark.parametrize(
    ("version", "cause"), [("1.33.3", "downgrade"), ("1.32.9", "downgrade"), ("1.35.0", "1.34 first")]
)
def test_other_versions_are_refused_even_if_they_replace_the_saved_programs(layout, tmp_path, version, cause) -> None:
    for requested in ({"kubernetes_dir": release(tmp_path / "old", version)}, {}):
        with pytest.raises(CtlError, match=cause):
            choose(layout, requested)


def test_kubernetes_data_is_recognized_without_the_settings(layout) -> None:
    layout.settings.unlink()
    with pytest.raises(CtlError, match="cannot switch to knarr's"):
        choose(layout, {})


def test_a_switch_to_kubernetes_is_refused_once_there_are_objects(tmp_path) -> None:
    layout = Layout(tmp_path)
    requested = {"kubernetes_dir": release(tmp_path / "new", "1.34.0")}
    write_settings(layout, OWN)  # as after 'ctl image build'
    assert choose(layout, requested)["kubernetes_version"] == "1.34.0"
    (tmp_path / "store").mkdir()
    with pytest.raises(CtlError, match="cannot switch to Kubernetes'"):
        choose(layout, requested)


@pytest.mark.parametrize("name", [*SWITCHES, *ARGS])
def test_flags_for_the_programs_name_their_remedy(tmp_path, name) -> None:
    with pytest.raises(CtlError, match="add --kubernetes"):
        choose(Layout(tmp_path), {name: ("a=true",)})


@pytest.mark.parametrize("served_by", ["1.33.4", "1.34.0"])
def test_a_failed_upgrade_keeps_the_data_and_the_version_that_served_it(layout, served_by) -> None:
    before = read_settings(layout)
    with pytest.raises(KeyboardInterrupt), saved_on_success(layout):
        write_settings(layout, replace(before, kubernetes_version="1.34.0", scheduler_args="--v=4"))
        layout.data_version.write_text(served_by)
        raise KeyboardInterrupt
    assert read_settings(layout) == replace(before, kubernetes_version=served_by)
    assert (layout.state_dir / "store").exists()


def test_a_flag_replaces_or_extends_a_default_but_not_a_fixed_value(layout) -> None:
    given = ("service_account_issuer=it's $mine", "--enable-admission-plugins=AlwaysPullImages")
    chosen = choose(layout, {"apiserver_args": [*map(program_flag, given)]})
    argv = apiserver(LocalCluster(layout, replace(OWN, **chosen))).argv
    assert [word for word in argv if "-issuer=" in word] == ["--service-account-issuer=it's $mine"]
    assert {given[1], "--enable-admission-plugins=NodeRestriction"} <= {*argv}
    with pytest.raises(CtlError, match="use --store-endpoints"):
        choose(layout, {"apiserver_args": ["--etcd-servers=x"]})


def test_the_api_server_reaches_webhooks_and_nodes_without_the_http_proxy(layout) -> None:
    part = part_of(apiserver(LocalCluster.load(layout)), layout, {"no_proxy": "corp.example"})
    assert {"corp.example", ".svc", "192.0.2.2", "10.244.0.0/16"} <= {*part["env"]["NO_PROXY"].split(",")}


@pytest.mark.parametrize(
    ("gates", "expected"),
    [
        ("MutatingAdmissionPolicy=true, ImageVolume", ""),
        ("SELinuxMount=true,SELinuxMount=false", ""),
        ("PodCertificateRequest=True", "does not implement the feature gate PodCertificateRequest"),
        ("AllAlpha=true", "AllAlpha is enabled only in the control plane"),
    ],
)
def test_a_gate_that_nodes_may_lack_is_warned_about(gates, expected) -> None:
    warnings = [*gate_warnings(switches(gates))]
    assert [expected in warning for warning in warnings] == ([True] if expected else [])
