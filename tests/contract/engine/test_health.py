"""Health checks defined by flags and by images."""

import time
from pathlib import Path
from typing import Any

import docker
import pytest
from support.waiting import until

MS = 10**6
HOUR = 3600 * 10**9


def health(container: Any) -> dict[str, Any]:
    container.reload()
    return container.attrs["State"]["Health"]


def run(client: docker.DockerClient, image: str = "busybox", **check: Any) -> Any:
    """A running container. docker-py would drop StartInterval."""
    config = {"Image": image, "Cmd": ["sleep", "600"], "Healthcheck": check, "HostConfig": {"NetworkMode": "none"}}
    container = client.containers.get(client.api.create_container_from_config(config)["Id"])
    container.start()
    return container


def test_the_health_status_follows_the_check_across_engine_restarts(node: Any, client: docker.DockerClient) -> None:
    container = run(
        client, Test=["CMD-SHELL", "cat /ok"], Interval=100 * MS, Retries=2, StartPeriod=HOUR, StartInterval=100 * MS
    )
    until(lambda: len(health(container)["Log"]) > 2)
    assert (health(container)["Status"], health(container)["FailingStreak"]) == ("starting", 0)
    container.exec_run("sh -c 'echo fine > /ok'")
    # A result is visible before it is saved, but the next check begins only after that.
    until(lambda: [result["Output"] for result in health(container)["Log"][-2:]] == ["fine\n"] * 2)
    assert health(container)["Status"] == "healthy"
    node.kill_engine()
    assert client.api.containers(filters={"health": "healthy"})[0]["Status"].endswith("(healthy)")
    container.exec_run("rm /ok")
    until(lambda: health(container)["Status"] == "unhealthy")
    filters = {"container": container.id, "event": "health_status"}
    events = client.events(since=1, until=f"{time.time():.6f}", filters=filters, decode=True)
    assert [event["Action"] for event in events] == ["health_status: healthy", "health_status: unhealthy"]
    container.restart(timeout=0)
    assert health(container)["Status"] == "starting"


def test_a_slow_check_is_killed(client: docker.DockerClient) -> None:
    container = run(client, Test=["CMD", "sleep", "500"], Timeout=50 * MS, StartPeriod=HOUR, StartInterval=300 * MS)
    result = until(lambda: health(container)["Log"])[0]
    assert (result["ExitCode"], result["Output"]) == (-1, "Health check exceeded timeout (50ms)")
    until(lambda: len(container.top()["Processes"]) == 1)


@pytest.mark.usefixtures("remove_added_images")
def test_flags_extend_or_disable_an_images_check(node: Any, client: docker.DockerClient, tmp_path: Path) -> None:
    (tmp_path / "Dockerfile").write_text("FROM busybox\nHEALTHCHECK --interval=1h --retries=1 CMD exit 7\n")
    node.ctl("image", "build", "--tag", "checked", str(tmp_path))
    checked = run(client, "checked", Interval=50 * MS)
    unchecked = run(client, "checked", Test=["NONE"])
    until(lambda: health(checked)["Status"] == "unhealthy")
    assert health(checked)["Log"][0]["ExitCode"] == 7
    assert "Health" not in client.api.inspect_container(unchecked.id)["State"]
