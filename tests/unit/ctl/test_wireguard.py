"""``ctl up --encrypt``: a kernel without WireGuard is detected, and the key is generated once."""

import subprocess
from pathlib import Path

import pytest

from knarr.ctl.local.membership.cluster_info import read_shared, write_shared
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import components
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.wireguard import PROBE, check_kernel, ensure_key


@pytest.mark.root
def test_a_kernel_without_wireguard_is_refused_with_a_remedy() -> None:
    argv = ("unshare", "--net", "ip", "link", "add", PROBE, "type", "wireguard")
    if subprocess.run(argv, capture_output=True).returncode == 0:
        check_kernel()
    else:
        with pytest.raises(LocalClusterError, match=r"modprobe wireguard.*CONFIG_WIREGUARD.*without --encrypt"):
            check_kernel()
    assert not Path("/sys/class/net", PROBE).exists()


def test_the_key_is_generated_once_and_readable_only_by_its_owner(tmp_path: Path) -> None:
    file = tmp_path / "key"
    ensure_key(file)
    key = file.read_text()
    ensure_key(file)
    assert file.read_text() == key and file.stat().st_mode & 0o777 == 0o600


def test_joining_hosts_inherit_encryption(tmp_path: Path) -> None:
    first = Settings("a", "192.0.2.1", network=3, wireguard=True, kernel_path=True)
    own = read_shared(Settings("b", "192.0.2.2"), write_shared(first, "192.0.2.1:7443"))
    assert own == Settings("b", "192.0.2.2", network=3, joined="192.0.2.1:7443", wireguard=True)
    port_flags = {
        spec.name: {"--wireguard-port=51823"} & set(spec.argv)
        for spec in components(LocalCluster(Layout(tmp_path), own))
    }
    assert {name for name, flags in port_flags.items() if flags} == {"proxy", "kubelet"}
