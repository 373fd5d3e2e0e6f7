"""The image service, with both runtimes pulling from a knarr registry."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import grpc
import pytest

from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.cri import runtime_pb2_grpc

pytestmark = pytest.mark.root
Push = Callable[..., str]


class Images:
    """Helpers for the image service. Pulled images are removed afterwards."""

    def __init__(self, channel: Any) -> None:
        self.stub = runtime_pb2_grpc.ImageServiceStub(channel)
        self.pulled: set[str] = set()

    def pull(self, name: str) -> str:
        """PullImage."""
        self.pulled.add(name)
        response: str = self.stub.PullImage(cri.PullImageRequest(image=cri.ImageSpec(image=name))).image_ref
        return response

    def status(self, name: str) -> cri.Image | None:
        """ImageStatus; None if the image is absent."""
        response = self.stub.ImageStatus(cri.ImageStatusRequest(image=cri.ImageSpec(image=name)))
        return response.image if response.HasField("image") else None

    def ids(self) -> set[str]:
        """ListImages."""
        return {image.id for image in self.stub.ListImages(cri.ListImagesRequest()).images}

    def remove(self, name: str) -> None:
        """RemoveImage."""
        self.stub.RemoveImage(cri.RemoveImageRequest(image=cri.ImageSpec(image=name)))


@pytest.fixture
def images(runtime: Any) -> Iterator[Images]:
    """See Images."""
    images = Images(runtime.channel)
    yield images
    runtime.remove_all()
    for name in images.pulled:
        images.remove(name)


def test_an_image_is_pulled_reported_and_removed(images: Images, push: Push, registry: str) -> None:
    digest = push("test/one", "one")
    before = images.ids()
    name = f"{registry}/test/one:v1"
    assert images.status(name) is None
    ref = images.pull(name)
    by_digest = f"{registry}/test/one@{digest}"
    for known in (name, ref, by_digest, ref.removeprefix("sha256:")[:20]):
        image = images.status(known)
        assert image is not None, known
        assert (image.id, list(image.repo_tags), list(image.repo_digests)) == (ref, [name], [by_digest])
        assert image.size > 0
    assert images.ids() == before | {ref}
    assert images.pull(name) == ref  # idempotent
    with ThreadPoolExecutor(5) as threads:
        list(threads.map(images.remove, [name] * 5))
    assert images.status(name) is None and images.ids() == before


def test_an_image_pulled_by_digest_has_no_tag(images: Images, push: Push, registry: str) -> None:
    digest = push("test/digest", "digest")
    name = f"{registry}/test/digest@{digest}"
    images.pull(name)
    image = images.status(name)
    assert image is not None and (list(image.repo_tags), list(image.repo_digests)) == ([], [name])


def test_identical_content_is_one_image_and_is_removed_with_all_its_names(
    images: Images, push: Push, registry: str
) -> None:
    for tag in ("a", "b", "c"):
        push("test/tags", "tags", tag=tag)
    names = [f"{registry}/test/tags:{tag}" for tag in ("a", "b", "c")]
    (ref,) = {images.pull(name) for name in names}
    image = images.status(ref)
    assert image is not None and sorted(image.repo_tags) == names
    images.remove(names[1])
    assert [images.status(name) for name in names] == [None] * 3


@pytest.mark.parametrize(
    ("user", "uid", "name"), [("", None, ""), ("1002:x", 1002, ""), ("www-data:x", None, "www-data")]
)
def test_the_user_is_a_number_or_a_name(
    images: Images, push: Push, registry: str, user: str, uid: int | None, name: str
) -> None:
    push("test/user", f"user {user}", {"User": user})
    image = images.status(images.pull(f"{registry}/test/user:v1"))
    assert image is not None
    assert (image.uid.value if image.HasField("uid") else None, image.username) == (uid, name)


def test_a_missing_image_has_no_status_and_cannot_be_pulled(
    images: Images, push: Push, registry: str, runtime: Any
) -> None:
    images.remove(f"{registry}/test/nowhere:v1")
    assert images.status(f"{registry}/test/nowhere:v1") is None
    runtime.assert_fails(grpc.StatusCode.NOT_FOUND, lambda: images.pull(f"{registry}/test/nowhere:v1"))


def test_the_file_system_is_reported(images: Images) -> None:
    (filesystem, *_) = images.stub.ImageFsInfo(cri.ImageFsInfoRequest()).image_filesystems
    assert filesystem.timestamp > 0 and Path(filesystem.fs_id.mountpoint).exists()


def test_a_pulled_image_runs(
    images: Images, push: Push, registry: str, runtime: Any, sandbox: Any, programs_layer: Any
) -> None:
    config = {"Entrypoint": ["sh", "-c"], "Cmd": ["echo from $PLACE"], "Env": ["PATH=/bin", "PLACE=the registry"]}
    push("test/runs", programs_layer(("sh",)), config)
    name = f"{registry}/test/runs:v1"
    ref = images.pull(name)

    def pulled(config: cri.ContainerConfig) -> None:
        config.image.image = ref
        del config.command[:]

    container = runtime.run(sandbox, change=pulled)
    assert runtime.exited(container).exit_code == 0
    assert runtime.log_of(container).endswith("stdout F from the registry\n")
    status = runtime.status(container)
    assert status.image.image in (name, ref) and status.image_ref


def test_the_directories_that_an_image_declares_exist_in_a_read_only_root(
    images: Images, push: Push, registry: str, runtime: Any, sandbox: Any, programs_layer: Any
) -> None:
    push("test/declares", programs_layer(("sh",)), {"Volumes": {"/data": {}}, "WorkingDir": "/work/here"})
    ref = images.pull(f"{registry}/test/declares:v1")

    def readonly(config: cri.ContainerConfig) -> None:
        config.image.image = ref
        config.linux.security_context.readonly_rootfs = True

    script = "pwd; echo kept > /data/file; read word < /data/file; echo $word; echo lost > /file || echo read-only"
    container = runtime.run(sandbox, "/bin/sh", "-c", script, change=readonly)
    runtime.exited(container)
    log_entries = [line.split(" ", 3) for line in runtime.log_of(container).splitlines()]
    assert [text for _, stream, _, text in log_entries if stream == "stdout"] == ["/work/here", "kept", "read-only"]
