"""A host joins only a cluster whose running nodes can run beside this release."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from knarr.control.api.cluster.nodes import RELEASE
from knarr.ctl.local.membership.running_release import check_other_hosts
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.installation.release import VERSION

MINOR = int(VERSION.split(".")[1])


def node(name, release, ready="True", kubelet="v1.36.0-knarr"):
    return {
        "metadata": {"name": name, "annotations": {RELEASE: release} if release else {}},
        "status": {"conditions": [{"type": "Ready", "status": ready}], "nodeInfo": {"kubeletVersion": kubelet}},
    }


@pytest.mark.parametrize(
    ("other", "is_refused"),
    [
        (node("b", f"0.{MINOR - 1}.0+3d4c7cbc"), False),
        (node("b", f"0.{MINOR - 2}.0"), True),
        (node("b", f"0.{MINOR + 2}.0"), True),
        (node("b", ""), True),
        (node("b", "0.2.0", ready="Unknown"), False),
        (node("b", "", kubelet="v1.36.2"), False),
    ],
)
def test_only_a_running_node_of_a_distant_release_prevents_a_join(other, is_refused):
    api = SimpleNamespace(call=lambda method, path: {"items": [node("a", VERSION), other]})
    with pytest.raises(LocalClusterError, match=r"^b runs knarr .* run 'ctl down'") if is_refused else nullcontext():
        check_other_hosts(api)
