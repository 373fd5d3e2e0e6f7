"""What a node without namespaces refuses in a pod, and what it only warns about."""

import pytest

from knarr.cri_runtime.pod import ptrace_limits
from knarr.cri_runtime.pod.errors import InvalidConfig
from knarr.cri_runtime.ptrace_isolation import sysctls
from knarr.protos.cri import runtime_pb2 as cri

PROFILE = {"profile_type": cri.SecurityProfile.Localhost, "localhost_ref": "strict"}


@pytest.mark.parametrize(
    ("feature", "fields"),
    [
        ("an AppArmor profile", {"linux": {"security_context": {"apparmor": PROFILE}}}),
        ("a device", {"devices": [{"host_path": "/dev/fuse"}]}),
        ("bidirectional mount propagation", {"mounts": [{"propagation": cri.PROPAGATION_BIDIRECTIONAL}]}),
    ],
)
def test_a_setting_that_needs_namespaces_is_refused(feature, fields):
    with pytest.raises(InvalidConfig, match=f"{feature} needs namespaces, but this node isolates .* with ptrace"):
        ptrace_limits.check_container(cri.ContainerConfig(**fields))


def test_a_container_may_have_cdi_devices():
    ptrace_limits.check_container(cri.ContainerConfig(CDI_devices=[{"name": "vendor.test/gpu=0"}]))


def test_a_container_may_see_the_hosts_new_mounts():
    ptrace_limits.check_container(cri.ContainerConfig(mounts=[{"propagation": cri.PROPAGATION_HOST_TO_CONTAINER}]))


@pytest.mark.parametrize(
    ("requested", "added", "count"),
    [
        ({"net.ipv4.ip_unprivileged_port_start": "0", "kernel.domainname": "lab.test"}, ["NET_BIND_SERVICE"], 0),
        ({"net.ipv4.ip_unprivileged_port_start": "1024", "net/core/somaxconn": "9"}, [], 2),
        ({}, ["cap_net_raw", "SYS_ADMIN", "CAP_KILL"], 2),
        ({}, ["ALL"], 1),
    ],
)
def test_only_settings_without_an_effect_get_a_warning(requested, added, count):
    security = cri.LinuxContainerSecurityContext(capabilities={"add_capabilities": added})
    assert len(ptrace_limits.warnings(requested, security)) == count


def test_a_sysctl_that_does_more_than_tune_is_refused():
    requested = {"net.ipv4.ip_forward": "1", "net.core.somaxconn": "9", "kernel.domainname": "lab.test"}
    assert sysctls.refused(requested) == ["net.ipv4.ip_forward"]
