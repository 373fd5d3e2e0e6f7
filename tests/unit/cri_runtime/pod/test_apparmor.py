"""Profile selection on a kernel without AppArmor. For one with it, see ``tests/contract/cri/test_apparmor.py``."""

import pytest

from knarr.cri_runtime.linux import apparmor as kernel
from knarr.cri_runtime.pod.apparmor import AppArmor
from knarr.cri_runtime.pod.errors import InvalidConfig
from knarr.protos.cri import runtime_pb2 as cri

Profile = cri.SecurityProfile
NAMED = [
    cri.LinuxContainerSecurityContext(apparmor=Profile(profile_type=Profile.Localhost, localhost_ref="mine")),
    cri.LinuxContainerSecurityContext(apparmor_profile="localhost/mine"),
    cri.LinuxContainerSecurityContext(
        apparmor=Profile(profile_type=Profile.Localhost, localhost_ref="localhost/mine"), apparmor_profile="unconfined"
    ),
]
OTHERS = [
    cri.LinuxContainerSecurityContext(),
    cri.LinuxContainerSecurityContext(apparmor=Profile(profile_type=Profile.RuntimeDefault)),
    cri.LinuxContainerSecurityContext(
        apparmor=Profile(profile_type=Profile.Unconfined), apparmor_profile="localhost/x"
    ),
    cri.LinuxContainerSecurityContext(apparmor_profile="runtime/default"),
    cri.LinuxContainerSecurityContext(apparmor_profile="unconfined"),
]


@pytest.fixture
def without(monkeypatch: pytest.MonkeyPatch) -> AppArmor:
    monkeypatch.setattr(kernel, "is_enabled", lambda: False)
    return AppArmor()


@pytest.mark.parametrize("security", NAMED)
async def test_a_profile_that_cannot_be_enforced_is_refused(
    without: AppArmor, security: cri.LinuxContainerSecurityContext
) -> None:
    with pytest.raises(InvalidConfig, match=r'apparmor.*no AppArmor to enforce "mine"'):
        await without.choose(security)


@pytest.mark.parametrize("security", OTHERS)
async def test_a_container_without_a_named_profile_is_unconfined(
    without: AppArmor, security: cri.LinuxContainerSecurityContext
) -> None:
    assert await without.choose(security) == ""
    assert without.describe() == "off"


async def test_an_unknown_profile_string_is_refused(without: AppArmor) -> None:
    with pytest.raises(InvalidConfig, match="strict"):
        await without.choose(cri.LinuxContainerSecurityContext(apparmor_profile="strict"))
