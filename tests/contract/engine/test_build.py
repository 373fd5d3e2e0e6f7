"""POST /build and related endpoints, with docker-py."""

import base64
import http.server
import io
import json
import subprocess
import sys
import tarfile
import threading
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import docker
import pytest

from knarr.protos.buildkit import buildkit_pb2 as bk

pytestmark = pytest.mark.usefixtures("remove_added_images")


def archive(**files: str) -> bytes:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:gz") as tar:
        for name, text in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(text)
            tar.addfile(entry, io.BytesIO(text.encode()))
    return packed.getvalue()


def lines(client: docker.DockerClient, dockerfile: str, **options: Any) -> list[dict[str, Any]]:
    return list(client.api.build(fileobj=io.BytesIO(dockerfile.encode()), decode=True, **options))


def text(events: list[dict[str, Any]]) -> str:
    return "".join(line.get("stream", "") for line in events)


def post(client: docker.DockerClient, body: bytes, **query: str) -> Iterator[dict[str, Any]]:
    response = client.api.post(f"{client.api.base_url}/build", params=query, data=body, stream=True)
    assert response.status_code == 200, response.text
    return map(json.loads, response.iter_lines(None))


def test_the_output_matches_the_classic_builder(client: docker.DockerClient) -> None:
    dockerfile = "FROM busybox\nARG A\nRUN echo $A; echo; echo\nRUN echo bad >&2\n"
    options = {"tag": "classic", "buildargs": {"A": "given", "B": None}, "labels": {"a": "b"}}
    first = lines(client, dockerfile, nocache=True, **options)
    image = client.images.get("classic")
    assert text(first) == (
        "Step 1/4 : FROM busybox\nStep 2/4 : ARG A\nStep 3/4 : RUN echo $A; echo; echo\ngiven\n\n\n"
        "Step 4/4 : RUN echo bad >&2\n\x1b[91mbad\n\x1b[0m"
        f"Successfully built {image.id[7:19]}\nSuccessfully tagged classic:latest\n"
    )
    assert {"aux": {"ID": image.id}} in first
    assert image.labels == {"a": "b"}
    assert text(lines(client, dockerfile, **options)).count(" ---> Using cache\n") == 2
    assert lines(client, dockerfile, quiet=True, **options) == [{"stream": f"{image.id}\n"}]


@pytest.mark.parametrize("quiet", [False, True])
def test_a_failed_command_has_its_output_and_exit_code(client: docker.DockerClient, quiet: bool) -> None:
    messages = lines(client, "FROM busybox\nRUN echo why; exit 3", quiet=quiet)
    message = "The command '/bin/sh -c echo why; exit 3' returned a non-zero code: 3"
    assert text(messages).endswith("\nwhy\n")
    assert messages[-1] == {"errorDetail": {"code": 3, "message": message}, "error": message}


@pytest.mark.parametrize(
    ("dockerfile", "options", "message"),
    [
        ("FROM busybox\nCOPPY a b", {}, "Dockerfile:2: unknown instruction COPPY"),
        ("FROM busybox", {"platform": "foobar"}, "unknown operating system"),
        ("FROM busybox", {"extra_hosts": {"db": "nowhere"}}, "invalid host"),
        ("FROM busybox", {"extra_hosts": {"db": "fe80::1%a\n192.0.2.1"}}, "invalid host"),
        ("FROM busybox", {"target": "nosuch"}, 'no stage "nosuch"'),
    ],
)
def test_a_bad_request_is_rejected_with_an_error_status(
    client: docker.DockerClient, dockerfile: str, options: dict[str, Any], message: str
) -> None:
    with pytest.raises(docker.errors.APIError, match=message) as refusal:
        lines(client, dockerfile, **options)
    assert refusal.value.status_code == 400


def test_commands_get_hosts_shared_memory_and_no_network(client: docker.DockerClient) -> None:
    options = {"extra_hosts": {"db": "10.1.2.3", "six": "fd00::1"}, "shmsize": 3 << 20, "network_mode": "none"}
    output = text(lines(client, "FROM busybox\nRUN cat /etc/hosts /proc/mounts /proc/net/dev", nocache=True, **options))
    assert "10.1.2.3\tdb\nfd00::1\tsix\n" in output
    assert "size=3072k" in output
    assert "eth0" not in output


def test_commands_resolve_the_name_of_the_host(client: docker.DockerClient) -> None:
    check = "grep \"^$(ip route | awk '/default/ {print $3}').host.docker.internal\" /etc/hosts"
    assert "\thost.docker.internal" in text(lines(client, f"FROM busybox\nRUN {check}", nocache=True))


def test_the_context_lacks_an_ignored_dockerfile(client: docker.DockerClient, tmp_path: Path) -> None:
    (tmp_path / "Dockerfile").write_text("FROM busybox\nCOPY . /c\nRUN echo in $(ls -A /c)")
    (tmp_path / ".dockerignore").write_text("Dockerfile")
    assert "\nin .dockerignore\n" in text(list(client.api.build(str(tmp_path), decode=True, nocache=True)))


@pytest.mark.parametrize("version", ["1", "2"])
@pytest.mark.parametrize("name", ["context.tgz", "Dockerfile"])
def test_a_url_is_a_context_or_a_dockerfile(
    client: docker.DockerClient, tmp_path: Path, name: str, version: str
) -> None:
    (tmp_path / "Dockerfile").write_text("FROM scratch\nLABEL from=Dockerfile")
    (tmp_path / "context.tgz").write_bytes(archive(Dockerfile="FROM scratch\nCOPY a /\nLABEL from=context.tgz", a="a"))
    handler = partial(http.server.SimpleHTTPRequestHandler, directory=tmp_path)
    with http.server.HTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()
        messages = list(
            post(client, b"", remote=f"http://127.0.0.1:{server.server_port}/{name}", t="url", version=version)
        )
    assert "error" not in messages[-1]
    assert client.images.get("url").labels == {"from": name}


def test_the_classic_builder_and_buildkit_build_the_same_image(client: docker.DockerClient) -> None:
    context = archive(Dockerfile="FROM busybox AS one\nRUN echo 1 >/1\nFROM one\nCOPY a /\nENV A=1", a="a")
    query = {"nocache": "1", "buildargs": '{"SOURCE_DATE_EPOCH": "5"}'}
    [classic] = (line["aux"] for line in post(client, context, **query) if "aux" in line)
    *traces, last = post(client, context, version="2", t="same", **query)
    assert last == {"id": "moby.image.id", "aux": classic}
    assert client.images.get("same").id == classic["ID"]
    statuses = [bk.Status.FromString(base64.b64decode(trace["aux"])) for trace in traces]
    names = {vertex.name for status in statuses for vertex in status.vertexes if vertex.HasField("completed")}
    assert {"[one 2/2] RUN echo 1 >/1", "[stage-1 2/2] COPY a /", "exporting to image"} <= names


def test_a_build_is_cancelled_by_its_id(client: docker.DockerClient) -> None:
    response = post(client, archive(Dockerfile="FROM busybox\nRUN echo begun; sleep 600"), buildid="mine")
    assert {"stream": "begun\n"} in response
    assert client.api.post(f"{client.api.base_url}/build/cancel?id=mine").status_code == 200
    assert [line["error"] for line in response] == ["context canceled"]


def test_pruning_the_cache_frees_its_layers_and_leaves_images(client: docker.DockerClient) -> None:
    dockerfile = "FROM busybox\nRUN head -c 300000 /dev/urandom >/big\nFROM busybox\nCOPY --from=0 /bin/sh /copy"
    [image] = (line["aux"]["ID"] for line in lines(client, dockerfile) if "aux" in line)
    assert client.api.prune_builds(filters={"until": "1h"}) == {"CachesDeleted": None, "SpaceReclaimed": 0}
    assert client.api.prune_builds()["SpaceReclaimed"] >= 300_000
    assert client.images.get(image)
    assert text(lines(client, dockerfile)).count("Using cache") == 1


def test_buildkit_is_loaded_only_when_a_client_uses_it() -> None:
    code = "import sys, knarr.cri_runtime.engine.service, knarr.cri_runtime.engine.build.classic\n"
    code += "print(*sys.modules)"
    assert (
        "buildkit"
        not in subprocess.run([sys.executable, "-c", code], check=True, capture_output=True, text=True).stdout
    )
