"""Which containers get the filters of ID emulation. tests/e2e/test_rootless.py runs them on the kernel."""

from pathlib import Path

import pytest

from knarr.cri_runtime.id_emulation import filters as id_filters
from knarr.cri_runtime.images.oci.manifest import ImageConfig
from knarr.cri_runtime.pod import spec
from knarr.cri_runtime.pod.users import User
from knarr.protos.cri import runtime_pb2 as cri

DEFAULT = cri.SecurityProfile(profile_type=cri.SecurityProfile.RuntimeDefault)


def process(emulates_ids: bool, machine: str = "x86_64", **security):
    config = cri.ContainerConfig(command=["sh"], linux={"security_context": {"seccomp": DEFAULT, **security}})
    paths = spec.HostPaths(Path("/c"), Path("/s"), [], [], "")
    user = User(0, 0, (0,), "/")
    return spec.build("c", config, cri.PodSandboxConfig(), ImageConfig(), user, paths, machine, -1, emulates_ids)[
        "process"
    ]


@pytest.mark.parametrize("machine", ["x86_64", "aarch64"])
def test_only_emulation_adds_filters_and_extends_the_default_profile(machine: str) -> None:
    plain = process(False, machine)
    emulated = process(True, machine)
    assert "id_filters" not in plain and all(emulated["id_filters"].values())
    assert plain["seccomp"] != emulated["seccomp"]


def test_a_container_without_capabilities_gets_only_a_faked_chown() -> None:
    dropped = {"capabilities": {"drop_capabilities": ["ALL"]}}
    chown = id_filters._program((id_filters.CHOWN,), "x86_64")
    assert process(True, **dropped) == {**process(False, **dropped), "id_filters": {"faked": chown, "notified": ""}}


def test_a_users_profile_is_not_extended(tmp_path: Path) -> None:
    (tmp_path / "profile.json").write_text('{"defaultAction": "SCMP_ACT_ERRNO"}')
    profile = cri.SecurityProfile(profile_type=cri.SecurityProfile.Localhost, localhost_ref=f"{tmp_path}/profile.json")
    emulated = process(True, seccomp=profile)
    assert emulated["seccomp"] == process(False, seccomp=profile)["seccomp"] and not emulated["id_filters"]["notified"]
