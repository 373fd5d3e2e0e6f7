"""What a container's spec gets for the emulation of users. tests/e2e/test_rootless_owners.py runs it on the kernel."""

import copy
import os
from pathlib import Path

import pytest

from knarr.cri_runtime.id_emulation import filters
from knarr.cri_runtime.images.oci.manifest import ImageConfig
from knarr.cri_runtime.pod import emulation, spec
from knarr.cri_runtime.pod.users import User
from knarr.cri_runtime.syscalls.files import RECORDED, SHARED, VOLUME
from knarr.linux import layer_formats
from knarr.linux.layer_formats import layer_format
from knarr.protos.cri import runtime_pb2 as cri


@pytest.fixture
def document(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    """The spec of a container that has the user's own seccomp profile."""
    monkeypatch.setattr(layer_formats, "_installed", layer_formats.RecordedOwners())
    (tmp_path / "profile.json").write_text('{"defaultAction": "SCMP_ACT_ERRNO"}')
    (tmp_path / "upper").mkdir()
    profile = cri.SecurityProfile(profile_type=cri.SecurityProfile.Localhost, localhost_ref=f"{tmp_path}/profile.json")
    config = cri.ContainerConfig(command=["sh"], linux={"security_context": {"seccomp": profile}})
    paths = spec.HostPaths(tmp_path, tmp_path / "pods/p", [], [], "")
    user = User(0, 0, (0,), "/")
    return spec.build("c", config, cri.PodSandboxConfig(), ImageConfig(), user, paths, os.uname().machine, -1)


@pytest.mark.parametrize("machine", ["x86_64", "aarch64"])
def test_the_filter_fits_into_the_kernels_limit(machine: str) -> None:
    assert 0 < len(filters.program(machine)) <= 8 * 4096


def test_emulation_adds_a_filter_and_leaves_the_users_profile_alone(document, tmp_path: Path) -> None:
    plain = copy.deepcopy(document)
    emulation.add_to(document, tmp_path)
    assert document.pop("emulation")["filter"] and document == plain


def test_only_a_volume_of_knarr_gets_records(document, tmp_path: Path) -> None:
    sources = {"/volume": tmp_path / "volume", "/own": tmp_path / "own", "/hosts": tmp_path / "pods/p"}
    for source in sources.values():
        source.mkdir(parents=True)
    layer_format().mark_volume(sources["/volume"])
    document["mounts"] = [{"source": str(source), "target": target} for target, source in sources.items()]
    emulation.add_to(document, tmp_path)
    assert [document["emulation"]["mounts"][target] for target in sources] == [VOLUME, SHARED, RECORDED]
