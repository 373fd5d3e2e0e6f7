"""What a killed test run has left on the host does not break the next run."""

import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.root
@pytest.mark.needs("ip")
def test_a_pod_network_that_still_has_a_bridge_is_skipped():
    script = """
        ip link add left up type bridge
        for address in 10.240.0.1/24 10.251.1.1/24 10.0.2.1/24; do ip address add $address dev left; done
        "$0" -c 'from support.reservations import NetworkNumber; print(NetworkNumber().value)'
    """
    command = ["unshare", "--net", "sh", "-ec", script, sys.executable]
    assert subprocess.check_output(command, cwd=Path(__file__).parents[1], text=True) == "2\n"
