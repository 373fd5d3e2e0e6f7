"""systemd as the first process of a container. ``tests/guest/test_desktop.py`` repeats this on cgroup v2."""

import pytest
from support import systemd_container as systemd
from support.host_shell import Shell, host_shell
from support.waiting import until

pytestmark = [pytest.mark.root, pytest.mark.needs("systemd-analyze", "busybox")]


def succeeds(sh: Shell, script: str) -> bool:
    return bool(sh(f"if {script}; then echo yes; fi"))


def test_systemd_boots_runs_a_service_and_shuts_down() -> None:
    with host_shell("root") as sh:
        sh(systemd.create_image())
        sh(systemd.run(systemd.GUARDED_INIT))
        until(lambda: succeeds(sh, systemd.has_booted(1)), "systemd to boot")
        assert ":/system.slice/app.service\n" in sh(systemd.start_service())
        sh(systemd.RESTART)
        until(lambda: succeeds(sh, systemd.has_booted(2)), "systemd to boot again")
        sh(systemd.HAS_STOPPED_SERVICE)


def test_a_user_without_cgroups_learns_why_systemd_cannot_run() -> None:
    with host_shell("user") as sh:
        sh(systemd.create_image())
        assert "is systemd, which must create cgroups" in sh(f"! {systemd.run(systemd.INIT)} 2>&1")
        assert sh("ctl container run --rm --init systemd:host /lib/systemd/systemd --version").startswith("systemd ")
