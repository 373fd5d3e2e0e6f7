"""A day on a desktop with systemd, cgroup v2 and AppArmor: login, quick start, logout and shutdown.

The steps build on each other. However the cluster stops, its workloads stop gracefully, and systemd never times out.
"""

import re
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from guest.desktop import HOME, UID, USER, Desktop
from guest.installed import prepare_desktop
from guest.machine import Guest
from guest.parts import NoGuest
from support import stoppable, systemd_container

ROOT = Path(__file__).parents[2]
SHARED = tuple(dict.fromkeys((ROOT, Path(sys.prefix), Path(sys.base_prefix))))
SECONDS = 7200
MARKS = f"{HOME}/marks"
ROOT_MARKS = "/var/lib/marks"
BASE_IMAGE = "ctl image from-host busybox --tag busybox:host"

pytestmark = [pytest.mark.root, pytest.mark.timeout(SECONDS), pytest.mark.long]


@pytest.fixture(scope="module")
def desktop() -> Iterator[Desktop]:
    try:
        parts = prepare_desktop()
    except NoGuest as err:
        pytest.skip(f"no guest here: {err}")
    with Guest(parts, SHARED, SECONDS) as guest:
        desktop = Desktop(guest)
        desktop.set_up()
        yield desktop


def wait_for_start(desktop: Desktop, marks: str, *names: str) -> None:
    desktop.waits_for(" && ".join(f"test -e {marks}/{name}.started" for name in names), 1800)


def take_marks(desktop: Desktop, marks: str) -> list[str]:
    """What the workloads have recorded about their stop. The directory is empty afterwards."""
    return desktop.types(f"cat {marks}/log; rm -f {marks}/*").splitlines()


def assert_orderly(marks: list[str]) -> None:
    """The pod and the Docker container stop concurrently."""
    assert [mark for mark in marks if mark != "box TERM"] == stoppable.ORDERLY and marks.count("box TERM") == 1


@pytest.mark.parametrize("user", ["root", USER])
def test_systemd_runs_in_a_container(desktop: Desktop, user: str) -> None:
    def wait_for_boot(times: int) -> None:
        desktop.terminal(f"until {systemd_container.has_booted(times)}; do ctl container top machine; done", user)

    desktop.log_in(user)
    desktop.terminal(systemd_container.create_image(), user)
    desktop.terminal(systemd_container.run(systemd_container.INIT), user)
    wait_for_boot(1)
    assert "0::/system.slice/app.service" in desktop.terminal(systemd_container.start_service(), user)
    limit = "ctl container exec machine busybox cat /sys/fs/cgroup/system.slice/app.service/memory.max"
    assert int(desktop.terminal(limit, user)) == 50 << 20
    desktop.terminal(systemd_container.RESTART, user)
    wait_for_boot(2)
    desktop.terminal(f"{systemd_container.HAS_STOPPED_SERVICE}; ctl down --purge", user)
    desktop.log_out(user)


def test_a_confined_container_dies_with_its_supervisor(desktop: Desktop) -> None:
    desktop.terminal(f"{BASE_IMAGE}; ctl container run -d --name confined busybox:host busybox sleep 1d", "root")
    pid = desktop.terminal("ctl container inspect --format '{{.State.Pid}}' confined", "root").strip()
    assert desktop.types(f"cat /proc/{pid}/attr/current") == "knarr-default (enforce)\n"
    scope = desktop.types(f"cut -d: -f3 /proc/$(($(ps -o ppid= -p {pid})))/cgroup").strip()
    assert scope.startswith("/system.slice/knarr-"), "root's cluster must not end with the login that started it"
    assert "knarr-stop-" in desktop.types(f"systemctl show --property=BoundBy {Path(scope).name}")
    desktop.types(f"echo 1 >/sys/fs/cgroup{scope}/cgroup.kill")
    desktop.waits_for(f"! test -e /proc/{pid}", 120)


def test_a_user_follows_the_quick_start(desktop: Desktop) -> None:
    desktop.log_in()
    up, *commands, request = re.findall(r"^\$ (.*)", (ROOT / "README.md").read_text(), re.MULTILINE)
    output = desktop.terminal(up)
    assert "stops the cluster when you log out" in output and "loginctl enable-linger" in output
    assert "Limits are best effort" not in output
    desktop.terminal("\n".join([*commands, "ctl rollout status deployment/web --timeout=900s"]))
    assert "You've hit web-" in desktop.terminal(request)


def test_logout_stops_the_workloads_gracefully(desktop: Desktop) -> None:
    desktop.terminal(f"ctl delete deployment web --wait=false; mkdir {MARKS}; {BASE_IMAGE}")
    desktop.terminal("ctl create deployment httpd --image=busybox:host -- busybox httpd -f")  # it ignores SIGTERM
    desktop.terminal(f"ctl apply -f - <<'END'\n{stoppable.orderly_pod(MARKS)}\nEND")
    desktop.terminal(stoppable.run_command(MARKS, "box", "--restart=always"))
    wait_for_start(desktop, MARKS, "app", "box")
    desktop.log_out()
    assert desktop.timeouts() == []
    assert_orderly(take_marks(desktop, MARKS))
    desktop.types(f"! pgrep --list-full --uid {UID}")


def test_the_unit_of_a_user_is_active_at_once(desktop: Desktop) -> None:
    desktop.log_in()
    desktop.terminal("ctl up --boot")
    assert desktop.terminal("systemctl --user is-active knarr") == "active\n"
    wait_for_start(desktop, MARKS, "app", "box")


def test_shutdown_stops_the_unit_of_a_user_and_the_containers_of_root(desktop: Desktop) -> None:
    desktop.terminal(f"mkdir {ROOT_MARKS}; {stoppable.run_command(ROOT_MARKS, 'box', '--restart=always')}", "root")
    wait_for_start(desktop, ROOT_MARKS, "box")
    desktop.reboot()
    assert desktop.timeouts(-1) == []
    assert_orderly(take_marks(desktop, MARKS))
    assert take_marks(desktop, ROOT_MARKS) == ["box TERM"]


def test_the_next_login_starts_the_cluster_and_lingering_keeps_it(desktop: Desktop) -> None:
    desktop.log_in()
    wait_for_start(desktop, MARKS, "app", "box")
    desktop.types(f"loginctl enable-linger {USER}")
    assert "log out" not in desktop.terminal("ctl up --boot")
    desktop.terminal("ctl down")
    assert_orderly(take_marks(desktop, MARKS))
    assert desktop.terminal("systemctl --user is-active knarr || true") == "inactive\n"
    desktop.terminal("ctl down --purge")
    assert desktop.terminal("systemctl --user show --property=LoadState knarr") == "LoadState=not-found\n"


def test_shutdown_stops_the_unit_of_root(desktop: Desktop) -> None:
    desktop.terminal(f"ctl up --boot; ctl apply -f - <<'END'\n{stoppable.orderly_pod(ROOT_MARKS)}\nEND", "root")
    wait_for_start(desktop, ROOT_MARKS, "app", "box")
    desktop.types("systemctl disable knarr")  # otherwise the next boot would start the workloads again
    desktop.reboot()
    assert desktop.timeouts(-1) == []
    assert_orderly(take_marks(desktop, ROOT_MARKS))
