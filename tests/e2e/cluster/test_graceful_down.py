"""``ctl down`` stops pods and containers as Kubernetes and Docker do, within a limit."""

import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from support import stoppable
from support.waiting import until

from knarr.ctl.client.context import environment_for

NODES = 2
STUBBORN = "trap '' TERM; echo >/marks/stubborn.started; busybox sleep 99999 & wait"


@pytest.fixture(scope="module")
def cluster(cluster: Any) -> Any:
    cluster.ctl("image", "from-host", "busybox", "--tag", "busybox:host")
    return cluster


def wait_for_start(marks: Path, *names: str) -> None:
    until(lambda: all((marks / f"{name}.started").exists() for name in names), "the start of the containers")


def start_slow_pod(cluster: Any, marks: Path) -> None:
    """Replace all pods with one that ignores SIGTERM and has a grace period of an hour."""
    cluster.ctl("delete", "pods", "--all", "--force")
    slow = stoppable.pod("slow", marks, stoppable.container("stubborn", STUBBORN), terminationGracePeriodSeconds=3600)
    cluster.ctl("apply", "-f", "-", stdin=slow)
    wait_for_start(marks, "stubborn")


def test_pods_get_their_hooks_signals_and_grace_periods(cluster: Any, tmp_path: Path) -> None:
    (tmp_path / "cgi-bin").mkdir()
    (tmp_path / "cgi-bin/stop").write_text('#!/bin/busybox sh\necho "web $HTTP_X_STEP" >>/marks/log; echo\n')
    (tmp_path / "cgi-bin/stop").chmod(0o755)
    request = {"path": "/cgi-bin/stop", "port": "http", "httpHeaders": [{"name": "X-Step", "value": "hook"}]}
    web = stoppable.container(
        "web",
        f"busybox httpd -p 8080 -h /marks; {stoppable.script('web')}",
        ports=[{"name": "http", "containerPort": 8080}],
        lifecycle={"preStop": {"httpGet": request}},
    )
    # It exits only after the Docker container, so they must stop concurrently.
    meet = "trap 'until busybox grep -q \"{}\" /marks/log; do busybox sleep 0.1; done; exit 0' TERM; {}"
    waiting = stoppable.container(
        "waiting", meet.format("box TERM", "echo >/marks/waiting.started; busybox sleep 99999 & wait")
    )
    idle = stoppable.container("idle", "echo >/marks/idle.started; exec busybox sleep 99999")
    second_node = cluster.get("nodes")["items"][1]["metadata"]["name"]
    pods = [
        stoppable.orderly_pod(tmp_path),
        stoppable.pod("web", tmp_path, web, waiting, nodeName=second_node),
        stoppable.pod("idle", tmp_path, idle),
        stoppable.pod("stubborn", tmp_path, stoppable.container("stubborn", STUBBORN), terminationGracePeriodSeconds=1),
    ]
    cluster.ctl("apply", "-f", "-", stdin="\n---\n".join(pods))
    cluster.ctl(*stoppable.run_words(tmp_path, "box"))
    wait_for_start(tmp_path, "app", "web", "waiting", "idle", "stubborn", "box")
    cluster.kill("kubelet", "apiserver", "cri_runtime")  # none of them is needed
    output = cluster.ctl("down")
    marks = (tmp_path / "log").read_text().splitlines()
    assert [mark for mark in marks if not mark.startswith(("web", "box"))] == stoppable.ORDERLY
    assert [mark for mark in marks if mark.startswith("web")] == ["web hook", "web TERM"]
    assert sorted(line for line in output.splitlines() if line.startswith("killed")) == [
        "killed container idle of pod default/idle: its only process does not handle SIGTERM",
        "killed container stubborn of pod default/stubborn: it did not exit within 1 s, its grace period",
    ]


def test_a_node_gets_the_images_that_were_created_while_it_was_down(cluster: Any) -> None:
    def image_id() -> str:
        return cluster.ctl("image", "inspect", "--format", "{{.Id}}", "busybox:host").strip()

    cluster.ctl("down")
    before = image_id()
    cluster.ctl("image", "from-host", "busybox", "true", "--tag", "busybox:host")
    after = image_id()
    cluster.up()
    [runtime] = cluster.state_dir.glob("nodes/*/run/cri.sock")
    listing = cluster.ctl("cri", "-r", f"unix://{runtime}", "images", "--no-trunc")
    assert before != after
    assert ["docker.io/library/busybox", "host", after] in [row.split()[:3] for row in listing.splitlines()]


def test_the_wait_is_shown_and_ends_at_the_second_ctrl_c(cluster: Any, tmp_path: Path) -> None:
    start_slow_pod(cluster, tmp_path)
    cluster.ctl(*stoppable.run_words(tmp_path, "slow", "--stop-timeout=-1", "--stop-signal=SIGCONT"))
    assert "must not be negative" in cluster.run("down", "--timeout=-1s").stderr
    argv = [sys.executable, "-P", "-m", "knarr.ctl", "down", "--timeout=1h"]
    environment = environment_for(cluster.state_dir)
    with subprocess.Popen(argv, env=environment, stdout=subprocess.PIPE, text=True) as down:
        try:
            assert any("s for container slow, pod default/slow; press Ctrl-C twice" in line for line in down.stdout)
            down.send_signal(signal.SIGINT)
            assert any("press Ctrl-C again" in line for line in down.stdout)
            down.send_signal(signal.SIGINT)
            assert "the state is kept" in down.stdout.read()
            assert down.wait() == 0
        finally:
            down.kill()


@pytest.mark.parametrize(
    "last_line",
    [
        "waiting up to",
        *(
            pytest.param(line, marks=pytest.mark.long)
            for line in (
                "stopped kubelet",
                "stopped store",
                "stopped cri_runtime-2",
                "which 'ctl container start'",
                "stopped cri_runtime\n",
            )
        ),
    ],
)
def test_up_after_a_killed_down_starts_everything_again(cluster: Any, tmp_path: Path, last_line: str) -> None:
    cluster.up()
    cluster.ctl("delete", "pods", "--all", "--force")
    script = "trap 'until [ -e /marks/go ]; do busybox sleep 0.1; done; exit' TERM; echo >/marks/pod.started"
    waiting = stoppable.container("waiting", f"{script}; busybox sleep 99999 & wait")
    cluster.ctl("apply", "-f", "-", stdin=stoppable.pod("waiting", tmp_path, waiting))
    policies = ("always", "unless-stopped")
    for policy in policies:
        cluster.ctl(*stoppable.run_words(tmp_path, policy, f"--restart={policy}"))
    wait_for_start(tmp_path, "pod", *policies)
    for mark in [*tmp_path.glob("*.started")]:
        mark.unlink()
    if last_line != "waiting up to":
        (tmp_path / "go").touch()
    argv = [sys.executable, "-P", "-m", "knarr.ctl", "down"]
    environment = environment_for(cluster.state_dir)
    with subprocess.Popen(argv, env=environment, stdout=subprocess.PIPE, text=True) as down:
        assert any(last_line in line for line in down.stdout)
        down.kill()
    (tmp_path / "go").touch()
    assert "warning" not in cluster.up()
    wait_for_start(tmp_path, "pod", *policies)
    assert "already up" in cluster.up()
    cluster.ctl("container", "rm", "--force", *policies)


def test_the_wait_ends_at_the_timeout(cluster: Any, tmp_path: Path) -> None:
    start_slow_pod(cluster, tmp_path)
    assert "did not exit within 1 s; 'ctl down --timeout' allows more" in cluster.ctl("down", "--timeout=1")
