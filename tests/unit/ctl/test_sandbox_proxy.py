"""The setting that shares the host's proxy, and the variables that commands pass on to a runtime."""

import os
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import pytest

from knarr.cri_runtime.pod.shared_proxy import variables
from knarr.ctl.client.context import Context
from knarr.ctl.local.host import processes
from knarr.ctl.local.host.sandbox_proxy import configure, forget
from knarr.ctl.local.state.layout import Layout
from knarr.processes import proxy_variables
from knarr.rpc.x509 import additional_cas


def pem(body: str, label: str = "CERTIFICATE") -> str:
    return f"-----BEGIN {label}-----\n{body}\n-----END {label}-----\n"


@pytest.fixture
def layout(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Layout]:
    """A cluster on a host whose distribution trusts the CA "cHVibGlj", and in a process without proxy variables."""
    monkeypatch.setattr(additional_cas, "ANCHORS", (tmp_path / "anchors",))
    monkeypatch.setattr(additional_cas, "_public", lambda: {"cHVibGlj"})
    monkeypatch.setattr(proxy_variables, "_at_start", None)
    (layout := Layout(tmp_path / "state")).run.mkdir(parents=True)
    with mock.patch.dict(os.environ, {"HOME": str(tmp_path)}, clear=True):
        yield layout


def seen_by_runtime(layout: Layout, **at_start: str) -> dict[str, str]:
    with mock.patch.dict(os.environ, {"HOME": os.environ["HOME"], **at_start}, clear=True):
        proxy_variables._at_start = None
        proxy_variables.follow(layout.run / proxy_variables.FILE)
        proxy_variables.refresh()
        return proxy_variables.own_variables()


def test_setup_finds_only_additional_cas_and_no_keys(layout: Layout, tmp_path: Path) -> None:
    (tmp_path / "anchors").mkdir()
    (tmp_path / "anchors/knarr-local-ca-1234.crt").write_text(pem("b3du"))
    (bundle := tmp_path / "bundle.pem").write_text(pem("cHVibGlj") + pem("b3du"))
    os.environ["SSL_CERT_FILE"] = str(bundle)
    assert configure(layout, None) == forget(layout) == []
    bundle.write_text(pem("cHVibGlj") + pem("a2V5", "PRIVATE KEY") + pem("bW9yZQ=="))
    assert additional_cas.additional_cas() == {pem("bW9yZQ=="): bundle}
    assert str(bundle) in configure(layout, None)[0]
    assert forget(layout) and not Path(proxy_variables.setting_path()).exists()


def test_setup_keeps_the_password_private_and_names_a_proxy_that_it_cannot_share(layout: Layout) -> None:
    os.environ |= {"https_proxy": "me:se/cret@proxy.test:80", "http_proxy": "socks5://me:se/cret@proxy.test:1080"}
    shared, refused = configure(layout, None)
    assert "use the proxy http://proxy.test:80." in shared and "socks5://proxy.test:1080 is not shared" in refused
    for path in (proxy_variables.setting_path(), layout.run / proxy_variables.FILE):
        assert Path(path).stat().st_mode & 0o777 == 0o600
    configure(layout, False)
    assert "cret" not in Path(proxy_variables.setting_path()).read_text()


def test_a_command_changes_only_the_variables_that_it_has(layout: Layout, tmp_path: Path) -> None:
    (named := Layout(tmp_path / "clusters/one")).run.mkdir(parents=True)
    os.environ["KNARR_CLUSTERS_DIR"] = str(tmp_path / "clusters")
    for passed in ({"HTTPS_PROXY": "new"}, {"SSL_CERT_FILE": "ca.crt"}, {"no_proxy": ""}, {}):
        with mock.patch.dict(os.environ, passed):
            Context(state_dir=layout.state_dir).listening_engine_socket()
    with mock.patch.dict(os.environ, processes.environment() | {"HTTPS_PROXY": "that of the supervisor's jobs"}):
        Context(state_dir=layout.state_dir).listening_engine_socket()
    expected = {"https_proxy": "new", "http_proxy": "old", "no_proxy": "", "ssl_cert_file": f"{Path.cwd()}/ca.crt"}
    for cluster in (layout, named):
        assert seen_by_runtime(cluster, https_proxy="old", HTTP_PROXY="old", NO_PROXY="old") == expected


def test_only_the_owner_passes_variables_on(layout: Layout, monkeypatch: pytest.MonkeyPatch) -> None:
    os.environ["HTTPS_PROXY"] = "new"
    monkeypatch.setattr(os, "geteuid", lambda: layout.run.stat().st_uid + 1)
    proxy_variables.pass_on(str(layout.run))
    assert seen_by_runtime(layout) == {}


def test_no_added_variable_overrides_an_explicit_one() -> None:
    added = variables.for_ca("/dev/x", {"SSL_CERT_FILE"})
    assert "GIT_SSL_CAINFO" in added and added.keys().isdisjoint({"SSL_CERT_FILE", "CURL_CA_BUNDLE"})
    assert variables.for_proxy(["http_proxy"], "url", "a", {"NO_PROXY"}) == {"http_proxy": "url", "HTTP_PROXY": "url"}
