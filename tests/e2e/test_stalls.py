"""A cluster finishes its work within a minute after any of its processes, or all of them, were paused."""

import os
import re
from collections.abc import Iterator

import pytest
from support.machines import Machines
from support.rootless_host import Computer
from support.stalls import COMMANDS, IMAGE, Site

pytestmark = [pytest.mark.root, pytest.mark.needs("kubectl", "docker", "busybox"), pytest.mark.timeout(600)]

IN_CI = {("store", 20), ("cri_runtime", 5), ("all", 20)}
MATRIX = [
    pytest.param(target, pause_s, marks=() if (target, pause_s) in IN_CI else pytest.mark.long)
    for pause_s in (5, 20, 120)
    for target in (*COMMANDS, "all")
]


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    if os.geteuid() != 0:
        pytest.skip("needs root")
    with Machines(1) as (host,):
        host.ctl("up")
        yield Site(host, host.state_dir)


@pytest.fixture(scope="module")
def rootless_site() -> Iterator[Site]:
    if os.geteuid() != 0:
        pytest.skip("needs root")
    with Computer() as host:
        try:
            host.ctl("up")
            yield Site(host, host.home)
        finally:
            host.ctl("down", "--purge")


@pytest.mark.parametrize(("target", "pause_s"), MATRIX)
def test_the_cluster_catches_up_after_a_pause(site: Site, target: str, pause_s: int) -> None:
    site.check_recovery(target, pause_s)


@pytest.mark.parametrize("component", ["controllers", "engine"])
def test_status_prints_the_stacks_of_a_component(site: Site, component: str) -> None:
    site.shell("docker ps")
    stacks = site.host.ctl("status", "--stacks", component)
    assert "Task watchdog:" in stacks and "Thread MainThread:" in stacks and f"/{component}/" in stacks


def test_status_lists_the_components_that_have_stacks(site: Site) -> None:
    result = site.host.run("ctl", "status", "--stacks", "supervisor", check=False)
    assert result.returncode == 1 and "choose one of " in result.stderr and "kubelet" in result.stderr


def test_status_reports_a_hung_engine(site: Site) -> None:
    site.shell("docker ps")
    with site.paused("engine"):
        result = site.host.run("ctl", "status", check=False)
    assert result.returncode == 1
    assert re.search(r"^engine +Unhealthy .* it did not respond within 10 s", result.stdout, re.M), result.stdout


@pytest.mark.long
def test_a_hung_engine_is_replaced_and_its_containers_keep_running(site: Site) -> None:
    site.shell(f"docker run -d --name survivor {IMAGE} busybox sleep 9999")
    with site.paused("engine"):
        assert "survivor" in site.shell("docker ps")
    assert "did not respond for" in site.status()["engine"][-1]
    site.shell("docker rm -f survivor")


@pytest.mark.long
def test_status_prints_stacks_without_root(rootless_site: Site) -> None:
    assert "Task watchdog:" in rootless_site.host.ctl("status", "--stacks", "kubelet")


@pytest.mark.long
@pytest.mark.parametrize(("target", "pause_s"), [("store", 20), ("cri_runtime", 20), ("engine", 20), ("all", 120)])
def test_a_cluster_without_root_catches_up_too(rootless_site: Site, target: str, pause_s: int) -> None:
    rootless_site.check_recovery(target, pause_s)
