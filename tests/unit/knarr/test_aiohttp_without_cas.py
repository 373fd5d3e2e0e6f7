"""Components skip the CA bundle for aiohttp's default TLS context, but their own contexts still use it."""

import os
import subprocess
import sys

import pytest

from knarr.ctl.local.state.pki import create_self_signed

PROGRAM = """
import os, {}
from aiohttp.connector import _SSL_CONTEXT_VERIFIED as context
print(context.cert_store_stats()["x509"], context.verify_mode.name, os.environ.get("SSL_CERT_FILE"))
"""
MODULE = "knarr.network.aiohttp_without_cas"


def state_after(module: str) -> list[str]:
    return subprocess.check_output([sys.executable, "-c", PROGRAM.format(module)], text=True).split()


@pytest.mark.slow
@pytest.mark.parametrize(("module", "loaded"), [("aiohttp", "1"), (MODULE, "0")])
def test_the_bundle_is_not_read_but_stays_selected(tmp_path, monkeypatch, module, loaded) -> None:
    create_self_signed(tmp_path, "ca")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.crt"))
    assert state_after(module) == [loaded, "CERT_REQUIRED", os.environ["SSL_CERT_FILE"]]


def test_an_unset_variable_stays_unset(monkeypatch) -> None:
    monkeypatch.delenv("SSL_CERT_FILE", raising=False)
    assert state_after(MODULE) == ["0", "CERT_REQUIRED", "None"]
