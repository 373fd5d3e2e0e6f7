"""A runtime with the limits of a login shell, and with limits for logs and the build cache."""

import io
import resource
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import docker
import pytest

from knarr.processes.process import OPEN_FILES


@pytest.fixture(scope="module")
def shared_node(make_node: Any) -> Iterator[Any]:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (1024, hard))
    try:
        node = make_node("--engine-log-max-size=64k", "--engine-log-max-files=2", "--build-cache-max-size=1m")
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    yield node
    node.close()


def test_runtime_engine_and_containers_may_open_many_files(node: Any, client: docker.DockerClient) -> None:
    limit = min(resource.getrlimit(resource.RLIMIT_NOFILE)[1], OPEN_FILES)
    assert int(client.containers.run("busybox", ["sh", "-c", "ulimit -n"])) == limit
    own = [docker.types.Ulimit(name="nofile", soft=100, hard=200)]
    assert int(client.containers.run("busybox", ["sh", "-c", "ulimit -n"], ulimits=own)) == 100
    pids = [node.process.pid, *node.engine_pids()]
    assert [resource.prlimit(pid, resource.RLIMIT_NOFILE)[0] for pid in pids] == [limit, limit]


@pytest.mark.parametrize(("options", "files"), [({}, 2), ({"max-file": "3"}, 3), ({"max-size": "-1"}, 1)])
def test_logs_are_rotated_by_the_nodes_settings_unless_the_container_has_options(
    options: dict[str, str], files: int, client: docker.DockerClient
) -> None:
    container = client.containers.run("busybox", ["seq", "20000"], detach=True, log_config={"Config": options})
    container.wait()
    log = Path(container.attrs["LogPath"])
    assert len(list(log.parent.glob(f"{log.name}*"))) == files
    assert container.logs().startswith(b"1\n") is (files == 1)


@pytest.mark.usefixtures("remove_added_images")
def test_the_build_cache_stays_within_its_limit(client: docker.DockerClient) -> None:
    for number in range(4):
        dockerfile = f"FROM busybox\nRUN head -c 200000 /dev/urandom > /{number}"
        client.images.build(fileobj=io.BytesIO(dockerfile.encode()))[0].remove()
    layer_bytes = pytest.approx(2 * 200_000, rel=0.01)  # the random file, and its archive
    entries = client.api.get(f"{client.api.base_url}/system/df?verbose=1").json()["BuildCacheUsage"]["Items"]
    assert [entry["Size"] for entry in entries if entry["Size"]] == [layer_bytes] * 2
