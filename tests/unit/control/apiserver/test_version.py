"""GET /version."""

import os

import pytest

from knarr.control.apiserver.rest.discovery_handler import version


@pytest.mark.parametrize(("machine", "platform"), [("x86_64", "linux/amd64"), ("aarch64", "linux/arm64")])
def test_the_platform_is_that_of_the_host(monkeypatch: pytest.MonkeyPatch, machine: str, platform: str) -> None:
    monkeypatch.setattr(os, "uname", lambda: os.uname_result(("Linux", "host", "6.1", "", machine)))
    assert version()["platform"] == platform
