"""Which control plane a node image selects. The cache has scripts that print a version and its feature gates."""

import pytest

from knarr.ctl.kind.control_plane import KUBERNETES_VARIABLE, choose_control_plane
from knarr.ctl.kind.translate import Plan
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.upstream.binaries import NEWEST_TESTED, PROGRAMS
from knarr.ctl.local.upstream.download import MIRROR_VARIABLE, nearest_version
from knarr.linux.architecture import architecture


@pytest.fixture
def cache(tmp_path, monkeypatch):
    """Returns a function that caches a release. Downloads fail."""
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    monkeypatch.setenv(MIRROR_VARIABLE, "http://127.0.0.1:1")
    monkeypatch.delenv(KUBERNETES_VARIABLE, raising=False)

    def add(version):
        directory = tmp_path / f"knarr/kubernetes/linux-{architecture()}/v{version}"
        directory.mkdir(parents=True)
        for name in PROGRAMS:
            usage = "kube:Kept=true|false (ALPHA - default=false)"
            script = f"#!/bin/sh\n[ $1 = --help ] && echo '{usage}' || echo Kubernetes v{version}\n"
            (directory / name).write_text(script)
            (directory / name).chmod(0o755)
        return f"--kubernetes={directory}"

    return add


def choose(version, **gates):
    key = "featureGates" if gates else ""
    plan = Plan(image=f"kindest/node:v{version}", version=version, feature_gates=gates, kubernetes_key=key)
    warnings = []
    return choose_control_plane(plan, print, warnings.append), warnings


@pytest.mark.parametrize(("requested", "running"), [("1.29.2", "1.32.1"), ("1.99.0", "1.35.0")])
def test_an_unsupported_version_gets_the_nearest_cached_one_and_a_warning_with_both(cache, requested, running):
    flags = {version: cache(version) for version in ("1.32.1", "1.35.0")}
    chosen, (warning,) = choose(requested)
    assert chosen == [flags[running]]
    assert f"requests Kubernetes {requested}" in warning and f"runs Kubernetes {running}" in warning


def test_offline_an_old_image_gets_knarrs_control_plane_unless_another_key_needs_kubernetes(cache):
    chosen, (warning,) = choose("1.21.1")
    assert chosen == []
    assert "requests Kubernetes 1.21.1" in warning and "knarr's own control plane" in warning
    assert "stable-1.31.txt" in warning
    with pytest.raises(CtlError, match="cannot download"):
        choose("1.21.1", Kept=True)


def test_a_supported_version_is_never_replaced(cache):
    cache("1.35.0")
    with pytest.raises(CtlError, match=r"cannot download .*v1\.33\.1"):
        choose("1.33.1")


def test_an_untested_version_is_used_only_on_request(cache):
    version = f"1.{NEWEST_TESTED[1] + 1}.0"
    flag = cache(version)
    assert choose(version) == ([flag], [])  # 'ctl up' prints the warning
    assert nearest_version(None) == f"1.{NEWEST_TESTED[1]}"


def test_only_another_version_loses_the_gates_that_it_does_not_know(cache):
    directory = cache("1.32.1")
    assert choose("1.32.1", Kept=True, Gone=False) == ([directory, "--feature-gates=Kept=true,Gone=false"], [])
    chosen, warnings = choose("1.22.0", Kept=True, Gone=False)
    assert chosen == [directory, "--feature-gates=Kept=true"]
    assert "Gone is ignored" in warnings[-1]
