"""``ctl demo`` and ``ctl up`` on hosts that deny namespaces. ``tests/fresh.py`` tries whole hosts."""

import os
import re
import shlex
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

pytestmark = [pytest.mark.root, pytest.mark.needs("ip", "pgrep"), pytest.mark.timeout(300)]

WITHOUT_CAPABILITIES = ("setpriv", "--bounding-set=-sys_admin,-net_admin")
WITHOUT_ISOLATION = ("env", "KNARR_ISOLATION=namespaces", *WITHOUT_CAPABILITIES)
NEW_HOST = ("unshare", "--net", "--mount", "--pid", "--kill-child", "--mount-proc")
IN_CONTAINER = "mkdir /run/systemd; echo docker >/run/systemd/container"
OTHER_CLUSTER = {"KUBECONFIG": "/nonexistent", "KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": "1"}


@pytest.fixture
def state_dir():
    with tempfile.TemporaryDirectory(dir="/tmp") as directory:  # a short path, for Unix sockets
        yield Path(directory, "state")


def ctl(prefix, state_dir, *words):
    command = [*prefix, sys.executable, "-m", "knarr.ctl", "--state-dir", state_dir, *words]
    return subprocess.run(command, env=os.environ | OTHER_CLUSTER, capture_output=True, text=True)


def new_host(setup):
    # The host's processes end with the script, but the keeper of a test run must first remove its cgroups.
    wait = "trap 'while pgrep -f [.]keeper_process >/dev/null; do sleep 0.2; done' EXIT"
    mounts = "mount -t tmpfs none /run; mount -t tmpfs none /dev/shm"
    return [*NEW_HOST, "sh", "-ec", f'{wait}; {mounts}; ip link set lo up; {setup}; "$@"', "sh"]


def test_the_demo_runs_pods_where_namespaces_are_denied(state_dir):
    result = ctl([*new_host(IN_CONTAINER), *WITHOUT_CAPABILITIES], state_dir, "demo")
    assert result.returncode == 0, result.stdout + result.stderr
    assert result.stdout.count("does not contain hostile images") == 1 and "You've hit kubia" in result.stdout
    assert "All 10 steps passed" in result.stdout.splitlines()[-1] and not state_dir.exists()


def test_the_doctor_reports_what_only_namespaces_need_as_notes(state_dir):
    result = ctl([*new_host(IN_CONTAINER), *WITHOUT_CAPABILITIES], state_dir, "doctor")
    assert result.returncode == 0 and re.search("note +place-rights +this matters only for namespaces", result.stdout)
    assert not re.search("cannot start|--privileged|sudo", result.stdout)
    result = ctl([*new_host(IN_CONTAINER), *WITHOUT_ISOLATION], state_dir, "doctor")
    assert result.returncode == 1 and "place-rights: start the container with" in result.stdout


def test_dev_runs_a_compose_project_where_namespaces_are_denied(state_dir):
    project = state_dir.with_name("app")
    project.mkdir()
    (project / "compose.yaml").write_text("services: {app: {image: 'sleep:host', command: [sleep, '300']}}")
    script = f"""
        ctl() {{ {sys.executable} -m knarr.ctl --state-dir {state_dir} "$@"; }}
        unset {" ".join(OTHER_CLUSTER)}; cd {project}; ctl image from-host sleep --tag sleep:host
        ctl dev >log 2>&1 &
        until grep 'is ready' log || ! kill -0 $!; do sleep 0.2; done
        cat log; ctl container ls
    """
    command = [*new_host(IN_CONTAINER), *WITHOUT_CAPABILITIES, "sh", "-ec", script]
    result = subprocess.run(command, capture_output=True, text=True)
    assert "isolates containers with ptrace" in result.stdout + result.stderr and " Up " in result.stdout, (
        result.stdout + result.stderr
    )


def test_the_files_of_a_volume_keep_their_owners_when_root_gets_namespaces(state_dir):
    script = f"""
        ctl() {{ {sys.executable} -m knarr.ctl --state-dir {state_dir} "$@"; }}
        run() {{ ctl container run --rm --pull=never -v data:/data tools:host "$@"; }}
        export KNARR_ISOLATION=ptrace
        ctl image from-host install stat --tag tools:host; run install -o 999 -g 998 /dev/null /data/file; ctl down
        unset KNARR_ISOLATION
        run stat -c owner=%u:%g /data/file; ctl down --purge
    """
    result = subprocess.run([*new_host("true"), "sh", "-ec", script], capture_output=True, text=True)
    assert result.returncode == 0 and "owner=999:998" in result.stdout, result.stdout + result.stderr


@pytest.mark.needs("busybox")
def test_a_container_of_root_is_not_started_with_other_files_when_root_loses_namespaces(state_dir):
    script = f"""
        ctl() {{ {sys.executable} -m knarr.ctl --state-dir {state_dir} "$@"; }}
        ctl image from-host busybox --tag box
        printf 'FROM box\\nRUN mkdir /d && touch /d/old' | ctl image build --network=none --tag old -
        ctl container run --pull=never --network=none --name=app old sh -c \\
            '[ -e /ran ] || {{ rm -r /d; mkdir /d; touch /ran /d/new; chown 5 /d/new; }}; stat -c found=%n:%u /d/*'
        ctl down; export KNARR_ISOLATION=ptrace
        ctl container start --attach app || echo refused
        ctl down; unset KNARR_ISOLATION
        ctl container start --attach app; ctl down --purge
    """
    result = subprocess.run([*new_host("true"), "sh", "-ec", script], capture_output=True, text=True)
    found = re.findall(r"found=\S+|^refused", result.stdout, re.MULTILINE)
    assert found == ["found=/d/new:5", "refused", "found=/d/new:5"], result.stdout + result.stderr
    assert "was created with namespaces" in result.stderr


@pytest.mark.parametrize(
    ("prefix", "isolation", "has_pods"),
    [((), "namespaces", False), (WITHOUT_CAPABILITIES, "ptrace", False), (WITHOUT_CAPABILITIES, "ptrace", True)],
)
def test_a_test_run_works_if_every_temporary_directory_is_on_overlayfs(state_dir, prefix, isolation, has_pods):
    # The overlay would hide the checkout and its Python if they were in /tmp or /var/tmp, so they are mounted again.
    kept = list(enumerate(shlex.quote(str(path)) for path in (Path(__file__).resolve().parents[2], sys.prefix)))
    save = "".join(f"mkdir /run/{number}; mount --rbind {path} /run/{number}; " for number, path in kept)
    restore = "".join(f"mkdir -p {path}; mount --rbind /run/{number} {path}; " for number, path in kept)
    overlays = (
        "mkdir /run/l /run/u /run/w; mount -t overlay -o lowerdir=/run/l,upperdir=/run/u,workdir=/run/w x /var/tmp; "
        "mount --bind /var/tmp /tmp; export TMPDIR=/tmp; cd /; "
    )
    pod = (
        "ctl run once --image=sleep:host --image-pull-policy=Never --restart=Never --command -- sleep 0; "
        "ctl wait pod/once --for=jsonpath={.status.phase}=Succeeded --timeout=2m; "
    )
    script = (
        "ctl image from-host sleep --tag sleep:host; ctl container run --rm --pull=never sleep:host sleep 0; "
        f"{pod if has_pods else ''}"
        "ctl container system info --format '{{json .DriverStatus}}'"
    ).replace("ctl ", f"{sys.executable} -m knarr.ctl ")
    host = new_host(save + overlays + restore + IN_CONTAINER)
    flag = "--nodes=2" if has_pods else "--docker-only"
    result = ctl([*host, *prefix], state_dir, "test-cluster", flag, "--", "sh", "-ec", script)
    assert result.returncode == 0 and f'"{isolation}"' in result.stdout, result.stderr


def test_the_demo_falls_back_to_simulated_nodes_and_says_so(state_dir):
    result = ctl(WITHOUT_ISOLATION, state_dir, "demo")
    assert result.returncode == 0, result.stdout + result.stderr
    first, cause, remedy, *others, last = result.stdout.splitlines()
    assert first.startswith("No container will run") and last.startswith("No container ran. All 6 steps passed")
    assert "not permitted to create namespaces" in cause and remedy in others
    assert not state_dir.exists() and not Path(re.search("KNARR_STATE_DIR=(.*)", result.stdout)[1]).exists()


def test_the_demo_fails_if_containers_are_required(state_dir):
    result = ctl(WITHOUT_ISOLATION, state_dir, "demo", "--containers")
    assert (result.returncode, result.stdout) == (1, "") and "not permitted to create namespaces" in result.stderr


@pytest.mark.parametrize(
    "restriction, cause",
    [
        ("mount --bind -o ro /proc/sys /proc/sys", "not permitted to use its own /proc"),
        ("umount --lazy /sys/fs/cgroup", "no control groups are mounted"),
        ("ulimit -n 256", "only 256 open files"),
    ],
)
def test_up_fails_before_it_starts_anything_and_a_purge_still_works(state_dir, restriction, cause):
    host = new_host(f"{restriction}; export KNARR_ISOLATION=namespaces")
    result = ctl(host, state_dir, "up")
    assert (result.returncode, result.stdout) == (1, "") and cause in result.stderr
    assert ctl(host, state_dir, "down", "--purge").returncode == 0 and not state_dir.exists()
