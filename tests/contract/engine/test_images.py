"""Images through the Docker Engine API: names, archives, commits and registries."""

import functools
import gzip
import hashlib
import http.server
import io
import json
import os
import socket
import tarfile
import threading
import time
from pathlib import Path
from typing import Any

import pytest
from docker import DockerClient
from docker.errors import APIError, ImageLoadError, ImageNotFound, NotFound
from support.waiting import until

pytestmark = pytest.mark.usefixtures("remove_added_images")
LOGIN = {"username": "me", "password": "pass:word"}


def build_archive(**files: bytes) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for name, data in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(data)
            tar.addfile(entry, io.BytesIO(data))
    return buffer.getvalue()


def imported(client: DockerClient, name: str, *changes: str) -> str:
    """The id of a new image with one file."""
    client.api.import_image_from_data(build_archive(file=name.encode()), name, changes=changes)
    return client.api.inspect_image(name)["Id"]


def rejection(call: Any, *arguments: Any, **options: Any) -> tuple[int, str]:
    with pytest.raises(APIError) as caught:
        call(*arguments, **options)
    return caught.value.status_code, caught.value.explanation


def test_lists_are_filtered(client: DockerClient) -> None:
    old = imported(client, "team/one:1", "LABEL kind=old")
    new = imported(client, "team/one:1", "LABEL kind=new")
    client.api.tag(new, "two")

    def tags(**filters: Any) -> list[list[str]]:
        return [image["RepoTags"] for image in client.api.images(filters=filters)]

    assert tags(reference="team/*") == tags(reference="team/one:1") == [["team/one:1"]]
    assert tags(label="kind=new") == [["two:latest", "team/one:1"]]
    assert client.api.images(filters={"dangling": True}, quiet=True) == [old]
    assert tags(label="kind", until="1h") == tags(label="kind", before="busybox") == []
    assert len(tags(since="busybox")) == 2
    assert rejection(tags, color="red") == (400, "invalid filter 'color'")
    assert rejection(tags, since="none") == (404, "No such image: none:latest")
    assert rejection(client.api.inspect_image, "Upper")[1].startswith("invalid reference format")


def test_response_formats_follow_the_api_version(node: Any, client: DockerClient) -> None:
    imported(client, "one"), imported(client, "one")
    client.api.create_container("busybox", "true")
    with node.client("1.24").api as old:
        [nameless], inspected = old.images(filters={"dangling": True}), old.inspect_image("one")
        assert nameless["RepoTags"] == ["<none>:<none>"] and nameless["VirtualSize"] == nameless["Size"]
        assert [image["Containers"] for image in old.images("busybox")] == [-1]
        assert "ContainerConfig" in inspected and inspected["Config"]["Hostname"] == ""
    [nameless], inspected = client.api.images(filters={"dangling": True}), client.api.inspect_image("one")
    assert nameless["RepoTags"] == [] and "VirtualSize" not in nameless
    assert [image["Containers"] for image in client.api.images("busybox")] == [1]
    assert "ContainerConfig" not in inspected and "Hostname" not in inspected["Config"]


def test_removal_reports_dockers_conflicts(client: DockerClient) -> None:
    api = client.api
    image = api.commit(api.create_container("busybox", ["sleep", "600"]), "one")["Id"]
    short = image[7:19]
    api.tag("one", "two")
    assert rejection(api.remove_image, short) == (
        409,
        f"conflict: unable to delete {short} (must be forced) - image is referenced in multiple repositories",
    )
    container = client.containers.create("one")
    assert api.remove_image("two") == [{"Untagged": "two:latest"}]
    assert f"(must force) - container {container.short_id} is using" in rejection(api.remove_image, "one")[1]
    assert f"being used by stopped container {container.short_id}" in rejection(api.remove_image, image)[1]
    container.start()
    assert "(cannot be forced) - image is being used by running" in rejection(api.remove_image, image, force=True)[1]
    assert api.remove_image("one", force=True) == [{"Untagged": "one:latest"}]
    container.kill()
    assert api.remove_image(short, force=True) == [{"Deleted": image}]
    assert rejection(api.remove_image, image) == (404, f"No such image: {image}")
    container.start()  # it keeps its layers
    assert container.exec_run("true").exit_code == 0


def test_prune_spares_tagged_and_used_images(client: DockerClient) -> None:
    used = imported(client, "one", "LABEL a=1")
    unused = imported(client, "one", "LABEL a=2")
    tagged = imported(client, "one", "LABEL a=3")
    client.api.create_container(used, "none")
    assert client.api.prune_images({"label": "other"}) == {"ImagesDeleted": None, "SpaceReclaimed": 0}
    assert client.api.prune_images({"label!": "a"})["ImagesDeleted"] is None
    assert client.api.prune_images()["ImagesDeleted"] == [{"Deleted": unused}]
    pruned = client.api.prune_images({"dangling": False, "label": "a"})
    assert pruned["ImagesDeleted"] == [{"Untagged": "one:latest"}, {"Deleted": tagged}] and pruned["SpaceReclaimed"]


def test_a_commit_has_the_files_and_the_config_of_its_container(client: DockerClient) -> None:
    since = time.time()
    script = "echo new >/new; rm /etc/group; echo v >/vol/in; echo ready; exec sleep 600"
    container = client.containers.run(
        "busybox", ["sh", "-c", script], volumes=["/vol"], environment=["A=1"], detach=True
    )
    until(container.logs)
    command = 'CMD ["sh", "-c", "echo $A $B $C $(cat /new) $(ls /etc/group /vol/in 2>/dev/null)"]'
    image = container.commit(
        "mine", "1", message="why", author="me", changes=[command, "ENV C=${A}2"], conf={"Env": ["B=b"]}
    )
    assert client.containers.run("mine:1", remove=True) == b"1 b 12 new\n"
    base = client.images.get("busybox").id
    assert [image.attrs[name] for name in ("Author", "Comment", "Parent")] == ["me", "why", base]
    assert [(step["Id"], step["Tags"]) for step in image.history()[:2]] == [
        (image.id, ["mine:1"]),
        (base, ["busybox:latest"]),
    ]
    container.commit(pause=False)
    events = client.events(since=since, until=time.time(), filters={"container": container.id}, decode=True)
    assert [event["Action"] for event in events][-4:] == ["pause", "unpause", "commit", "commit"]
    status, text = rejection(container.commit, changes="RUN true")
    assert status == 400 and text.startswith("RUN is not a valid change command")
    assert client.api.inspect_container(container.id)["State"]["Status"] == "running"


def test_an_import_keeps_its_archive_as_the_layer(client: DockerClient, tmp_path: Path) -> None:
    data = build_archive(file=b"content")
    (tmp_path / "root.tgz").write_bytes(gzip.compress(data))
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=tmp_path)
    with http.server.HTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()
        url = f"http://127.0.0.1:{server.server_port}/root.tgz"
        client.api.import_image_from_url(url, "flat", "1", changes=["USER me"])
    image = client.api.inspect_image("flat:1")
    assert image["RootFS"]["Layers"] == [f"sha256:{hashlib.sha256(data).hexdigest()}"]
    assert (image["Comment"], image["Config"]["User"]) == (f"Imported from {url}", "me")
    client.api.import_image_from_data(build_archive(), "empty")
    assert client.api.inspect_image("empty")["Size"] == 0
    for wrong in (b"text", gzip.compress(data)[:-20], b"BZh9 damaged", data[:515]):
        assert rejection(client.api.import_image_from_data, wrong, "flat", "1")[0] == 400
    assert client.api.inspect_image("flat:1")["Id"] == image["Id"]


def test_saved_images_load_again_with_their_tags(client: DockerClient) -> None:
    since = time.time()
    first, second = imported(client, "one:1"), imported(client, "one:2")
    data = b"".join(client.api.get_image("one"))
    nameless = b"".join(client.api.get_image(first))
    for name in ("one:1", "one:2"):
        client.api.remove_image(name)
    assert [*client.api.load_image(nameless)] == [{"stream": f"Loaded image ID: {first}\n"}]
    assert {image.id: image.tags for image in client.images.load(data)} == {first: ["one:1"], second: ["one:2"]}
    for wrong in (b"text", b""):
        with pytest.raises(ImageLoadError, match="not an image archive"):
            client.images.load(wrong)
    with pytest.raises(ImageNotFound):
        next(client.api.get_image("none"))
    events = client.events(since=since, until=time.time(), filters={"image": second}, decode=True)
    assert [event["Action"] for event in events] == ["tag", "import", "save", "untag", "delete", "load"]


def test_push_and_pull_use_the_credentials_of_the_request(client: DockerClient, registry: str) -> None:
    api = client.api
    name = f"{registry}/team/app"
    first, second = imported(client, f"{name}:1"), imported(client, f"{name}:2")
    assert [*api.push(name, "1", stream=True, decode=True)][-1]["error"].startswith("denied: ")
    assert "does not exist locally with the tag" in api.push(name, "3", auth_config=LOGIN)
    lines = [*api.push(name, stream=True, decode=True, auth_config=LOGIN)]
    results = {line["aux"]["Tag"]: line["aux"] for line in lines if "aux" in line}
    assert [line["status"] for line in lines if line.get("status") == "Pushed"] == ["Pushed"] * 2
    digest = results["1"]["Digest"]
    remote = api.inspect_distribution(f"{name}:1", auth_config=LOGIN)
    assert (remote["Descriptor"]["digest"], remote["Descriptor"]["size"]) == (digest, results["1"]["Size"])
    assert remote["Platforms"] == [{"os": "linux", "architecture": api.version()["Arch"]}]
    api.tag(first, "other")
    assert api.remove_image(f"{name}:1") == [{"Untagged": f"{name}:1"}, {"Untagged": f"{name}@{digest}"}]
    api.remove_image("other"), api.remove_image(second)

    with pytest.raises(ImageNotFound, match="pull access denied"):
        api.pull(name, "1")
    with pytest.raises(NotFound, match=f"manifest for {name}:3 not found"):
        api.pull(name, "3", auth_config=LOGIN)
    statuses = [line["status"] for line in api.pull(name, "1", stream=True, decode=True, auth_config=LOGIN)]
    assert statuses[:2] == ["Pulling from team/app", "Pulling fs layer"]
    assert [*dict.fromkeys(statuses[2:-3])][-2:] == ["Download complete", "Extracting"]
    assert statuses[-3:] == ["Pull complete", f"Digest: {digest}", f"Status: Downloaded newer image for {name}:1"]
    assert "Image is up to date" in api.pull(name, digest, auth_config=LOGIN)
    assert {image.id for image in client.images.pull(name, all_tags=True, auth_config=LOGIN)} == {first, second}


def test_a_login_is_checked_with_its_registry(client: DockerClient, registry: str) -> None:
    assert rejection(client.login, "me", "wrong", registry=registry)[0] == 401
    assert client.login(**LOGIN, registry=f"http://{registry}/v2/")["Status"] == "Login Succeeded"


def test_new_images_reach_the_other_nodes(node: Any, client: DockerClient) -> None:
    other = type(node)()
    link = node.state_dir / "nodes/second"
    link.parent.mkdir(exist_ok=True)
    link.symlink_to(other.state_dir)
    try:
        image = imported(client, "imported")
        client.api.tag(image, "tagged")
        client.containers.create("imported", "none").commit("committed")
        data = b"".join(client.api.get_image("imported"))
        other.ctl("image", "rm", "imported")
        client.images.load(data)
        remote_images = other.ctl("image", "ls", "--format", "{{.Repository}}").split()
        assert sorted(remote_images) == ["busybox", "committed", "imported", "tagged"]
    finally:
        link.unlink()
        other.close()


@pytest.mark.parametrize("quiet", [False, True, None])
def test_load_shows_the_progress_of_new_layers_on_request(client: DockerClient, quiet: bool | None) -> None:
    api = client.api
    [diff_id] = api.inspect_image(imported(client, "saved"))["RootFS"]["Layers"]
    archive = b"".join(api.get_image("saved"))
    api.remove_image("saved")
    *lines, last = api.load_image(archive, quiet)
    assert last == {"stream": "Loaded image: saved:latest\n"}
    assert bool(lines) == (quiet is False)
    if lines:
        size = tarfile.RECORDSIZE  # an imported layer is not compressed
        assert lines[-1] == {
            "status": "Loading layer",
            "progressDetail": {"current": size, "total": size},
            "progress": f"[{'=' * 50}>]  10.24kB/10.24kB",
            "id": diff_id[7:19],
        }
    assert [*api.load_image(archive, quiet)] == [last]
    [failure] = api.load_image(b"noise", quiet)
    assert "not an image archive" in failure["error"]


@pytest.mark.parametrize("path", ["create?fromSrc=-", "load?quiet=0"])
def test_the_docker_command_sees_the_progress_of_its_upload(client: DockerClient, path: str) -> None:
    head = f"POST /images/{path} HTTP/1.1\r\nHost: a\r\nUser-Agent: Docker-Client/29\r\nContent-Length: 6\r\n\r\n"
    with socket.socket(socket.AF_UNIX) as connection, connection.makefile("rb") as response:
        connection.settimeout(60)
        connection.connect(client.api.get_adapter(client.api.base_url).socket_path)
        connection.sendall(f"{head}noise".encode())
        messages = (json.loads(line) for line in response if line.startswith(b"{"))
        assert next(messages)["progressDetail"] == {"current": 5}
        connection.sendall(b"!")
        assert "archive" in next(message for message in messages if "id" not in message)["error"]


def test_disk_usage_and_prune_agree_with_the_files_of_the_store(client: DockerClient, node: Any) -> None:
    def stored_bytes() -> int:
        paths = [path for pattern in ("blobs/*/*", "snapshots/*/noise") for path in node.base.rglob(pattern)]
        return sum(path.stat().st_size for path in paths)

    client.api.remove_image(imported(client, "gone"))  # this also collects the garbage of earlier tests
    stored = stored_bytes()
    reported = client.df()["ImageUsage"]["TotalSize"]
    client.api.import_image_from_data(build_archive(noise=os.urandom(100_000)))
    added = stored_bytes() - stored
    assert client.df()["ImageUsage"]["TotalSize"] - reported == added > 200_000
    assert client.images.prune()["SpaceReclaimed"] == added
