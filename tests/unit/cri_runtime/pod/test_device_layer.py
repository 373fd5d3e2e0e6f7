"""The layer that replaces NVIDIA's hooks, for images of different shapes."""

import os
import stat
from pathlib import Path

import pytest

from knarr.cri_runtime.pod import device_layer
from knarr.cri_runtime.pod.errors import InvalidConfig
from knarr.linux import linker_cache
from knarr.protos.cri import runtime_pb2 as cri

UPDATE = ["update-ldcache", "--folder", "/gpu"]


def write(tmp_path: Path, files: list[str], *hooks: list[str], source: str = "") -> Path:
    """Generate the layer for an image with these empty files, and with a link from /lib to /usr/lib."""
    image = tmp_path / "image"
    for name in ("usr/lib/libc.so.6", *files):
        (image / name).parent.mkdir(parents=True, exist_ok=True)
        (image / name).touch()
    (image / "lib").symlink_to("usr/lib")
    (image / "usr/lib").chmod(0o2751)
    mounts = [cri.Mount(container_path="/lib/libgpu.so.5.1", host_path=source or __file__)]
    return device_layer.write(tmp_path, [image], cri.ContainerConfig(), mounts, hooks)[0]


def test_the_images_links_and_modes_are_not_hidden(tmp_path: Path) -> None:
    layer = write(tmp_path, [], ["create-symlinks", "--link", "libgpu.so.5.1::/lib/libgpu.so"])
    assert [path.name for path in layer.iterdir()] == ["usr"]
    assert (layer / "usr/lib/libgpu.so").is_file()
    assert stat.S_IMODE((layer / "usr/lib").stat().st_mode) == 0o2751


def test_musl_searches_the_drivers_directory_and_its_own(tmp_path: Path) -> None:
    name = f"ld-musl-{os.uname().machine}"
    layer = write(tmp_path, [f"usr/lib/{name}.so.1"], UPDATE)
    assert (layer / f"etc/{name}.path").read_text().split() == ["/gpu", "/lib", "/usr/local/lib", "/usr/lib"]


@pytest.mark.parametrize(("host", "paths"), [("570.1", ["/usr/local/cuda/compat/libcuda.so.1"]), ("580.0", [])])
def test_the_images_cuda_is_used_only_if_it_is_newer(tmp_path: Path, host: str, paths: list[str]) -> None:
    files = [f"usr/local/cuda/compat/libcuda.so.{suffix}" for suffix in ("1", "580.65.06")]
    layer = write(tmp_path, files, ["enable-cuda-compat", "--host-driver-version", host], UPDATE)
    assert [entry.path for entry in linker_cache.parse((layer / "etc/ld.so.cache").read_bytes())] == paths


def test_an_outdated_spec_and_an_unfit_image_are_refused(tmp_path: Path) -> None:
    with pytest.raises(InvalidConfig, match="does not exist: generate the spec again"):
        write(tmp_path / "a", [], source="/missing/libcuda.so.1.2")
    with pytest.raises(InvalidConfig, match="/etc is not a directory"):
        write(tmp_path / "b", ["etc"], UPDATE)
