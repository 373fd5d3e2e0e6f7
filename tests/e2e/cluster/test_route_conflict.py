"""Another program takes the pod CIDR of a cluster while that is stopped, as flannel's bridge cni0 would."""

import pytest
from support.machines import Machines

pytestmark = [pytest.mark.root, pytest.mark.serial, pytest.mark.timeout(300)]


def test_up_names_the_device_that_has_the_route_to_the_pods():
    with Machines(1) as (machine,):
        machine.ctl("up")
        cidr = machine.ctl("get", "nodes", "-o", "jsonpath={.items[0].spec.podCIDR}").strip()
        machine.ctl("down")
        machine.run("ip", "link", "add", "cni0", "up", "type", "bridge")
        machine.run("ip", "address", "add", cidr.replace(".0/", ".1/"), "dev", "cni0")

        assert f"the host routes {cidr} to the device cni0" in machine.refused("up")

        machine.run("ip", "link", "delete", "cni0")
        assert "is Ready" in machine.ctl("up")
