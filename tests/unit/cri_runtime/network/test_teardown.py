"""A node can be removed even if the kernel has refused to set up its network."""

import subprocess
import sys

import pytest

TEARDOWN_WITHOUT_FIB = """
import runpy
from knarr.linux.nft import expressions
encode = expressions._expression
expressions._expression = lambda name, *attributes: encode(name.replace("fib", "unknown"), *attributes)
runpy.run_module("knarr.cri_runtime", run_name="__main__")
"""


@pytest.mark.root
def test_a_kernel_without_an_nftables_expression_keeps_no_bridge(devices, tmp_path):
    before = devices()
    flags = [f"--root={tmp_path}/root", f"--state={tmp_path}/state", f"--listen=unix://{tmp_path}/cri", "--teardown"]
    result = subprocess.run([sys.executable, "-c", TEARDOWN_WITHOUT_FIB, *flags], capture_output=True, text=True)
    assert result.returncode == 0 and "the network is incomplete" in result.stderr, result.stderr
    assert devices() == before
