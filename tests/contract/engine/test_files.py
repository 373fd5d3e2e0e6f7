"""Archives, changes and export, with docker-py."""

import io
import tarfile
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import docker
import pytest
from docker.errors import APIError, NotFound


def archive(*names: str) -> bytes:
    """Each file contains its own name and is owned by user 7."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for name in names:
            entry = tarfile.TarInfo(name)
            entry.size = len(name)
            entry.uid = 7
            tar.addfile(entry, io.BytesIO(name.encode()))
    return buffer.getvalue()


def read_archive(chunks: Iterable[bytes]) -> tarfile.TarFile:
    return tarfile.open(fileobj=io.BytesIO(b"".join(chunks)))


def create(client: docker.DockerClient, script: str, **options: Any) -> Any:
    return client.containers.create("busybox", ["sh", "-c", script], network_mode="none", **options)


def test_files_are_copied_into_and_out_of_a_container_and_its_volumes_in_every_state(
    client: docker.DockerClient,
) -> None:
    container = create(client, "cat /a /data/a; exec sleep 600", volumes=["kept:/data"])
    for name, change in (("a", container.start), ("b", container.kill), ("c", container.start)):
        assert container.put_archive("/", archive(name, f"data/{name}"))
        for path, content in ((f"/{name}", name), (f"/data/{name}", f"data/{name}")):
            chunks, stat = container.get_archive(path)
            assert (stat["name"], stat["size"], stat["mode"]) == (name, len(content), 0o644)
            assert read_archive(chunks).extractfile(name).read() == content.encode()
        change()
    assert container.exec_run("stat -c %u /a /b /c").output == b"7\n7\n7\n"
    volume = Path(client.volumes.get("kept").attrs["Mountpoint"])
    assert sorted(path.name for path in volume.iterdir()) == ["a", "b", "c"]


@pytest.mark.parametrize("running", [True, False])
def test_no_path_escapes_the_container(client: docker.DockerClient, tmp_path: Path, running: bool) -> None:
    (tmp_path / "secret").write_text("the host's")
    container = create(client, "exec sleep 600")
    container.start()
    container.exec_run(["sh", "-c", f"ln -s {tmp_path} /out; ln -s ../../../../../../../.. /up"])
    if not running:
        container.kill()
    for path in ("/out/secret", f"/up{tmp_path}/secret", f"../../../../../../..{tmp_path}/secret"):
        with pytest.raises(NotFound, match="Could not find the file"):
            container.get_archive(path)
    assert container.get_archive("/out")[1]["linkTarget"] == str(tmp_path)
    container.put_archive("/", archive("out/secret"))
    with pytest.raises(APIError, match="escapes the destination"):
        container.put_archive("/bin", archive("../x"))
    assert (tmp_path / "secret").read_text() == "the host's"


def test_copies_to_read_only_paths_are_rejected(client: docker.DockerClient, tmp_path: Path) -> None:
    container = create(client, "exec sleep 600", read_only=True, volumes=[f"{tmp_path}:/ro:ro", f"{tmp_path}:/rw"])
    for change in (container.start, container.kill):
        for path, text in (("/bin", "container rootfs is marked"), ("/ro", "mounted volume is marked")):
            with pytest.raises(APIError, match=text):
                container.put_archive(path, archive("no"))
        container.put_archive("/rw", archive("yes"))
        change()
    assert [path.name for path in tmp_path.iterdir()] == ["yes"]


def test_copied_files_are_owned_by_the_container_user_on_request(client: docker.DockerClient) -> None:
    container = create(client, "stat -c %u:%g /a", user="5:6")
    api = client.api
    api.put(f"{api.base_url}/containers/{container.id}/archive?path=/&copyUIDGID=1", data=archive("a"))
    container.start()
    container.wait()
    assert container.logs() == b"5:6\n"


def test_changes_and_export_show_the_layers_without_mounts(client: docker.DockerClient) -> None:
    container = create(client, "exec sleep 600", volumes=["/data"])
    assert container.diff() is None
    container.start()
    container.exec_run("sh -c 'rm /bin/wc; touch /new /data/hidden'")
    changes = [
        {"Path": path, "Kind": kind}
        for path, kind in (("/data", 1), ("/new", 1), ("/usr", 0), ("/usr/bin", 0), ("/usr/bin/wc", 2))
    ]
    for change in (container.kill, container.remove):
        assert container.diff() == changes
        names = set(read_archive(container.export()).getnames())
        assert {"new", "usr/bin/sh"} <= names and not {"usr/bin/wc", "data/hidden", "proc/1"} & names
        change()
