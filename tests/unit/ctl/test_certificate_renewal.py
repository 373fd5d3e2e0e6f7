"""Certificates and CAs are renewed after clock jumps in either direction; ``ctl`` checks what servers present."""

import asyncio
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPrivateKey
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from knarr.control.api.errors import CERTIFICATE_REVOKED
from knarr.control.api.security.ca_certificates import covers
from knarr.ctl.local.host.certificates import overdue_files, served_problem
from knarr.ctl.local.membership import discovery
from knarr.ctl.local.membership.worker_certificates import REJOIN, _refusal_error, renew_worker
from knarr.ctl.local.state import pki
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import SERVING, apiserver
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.settings import Settings

SETTINGS = Settings("a", "127.0.0.1")


def in_days(days: float) -> datetime:
    return datetime.now(UTC) + timedelta(days=days)


@asynccontextmanager
async def serving(context: ssl.SSLContext) -> AsyncIterator[str]:
    async with await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0, ssl=context) as server:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"


@pytest.mark.slow
@pytest.mark.parametrize("days", [-5000, -400, 0.1, 5000])
def test_expired_and_future_certificates_are_reissued_by_the_same_ca(tmp_path: Path, days: float) -> None:
    layout = Layout(tmp_path)
    pki.ensure_pki(layout.pki, SETTINGS, in_days(days))
    ca = layout.admin_tls().ca.read_text()
    assert overdue_files(LocalCluster(layout, SETTINGS))
    pki.ensure_pki(layout.pki, SETTINGS)
    assert not overdue_files(LocalCluster(layout, SETTINGS))
    assert covers(layout.admin_tls().ca.read_text(), ca)


def test_the_ec_keys_of_older_kubeconfigs_are_replaced_by_rsa_keys_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(pki.Identity, "needs_rsa", False)
        pki.ensure_pki(tmp_path, SETTINGS)
        pki.issue_user(tmp_path, "user-a", "a", "")

    def renew() -> set[str]:
        before = {path: path.read_bytes() for path in tmp_path.glob("*.key")}
        pki.ensure_pki(tmp_path, SETTINGS)
        pki.renew_users(tmp_path, lambda *_: False)
        return {path.stem for path, content in before.items() if path.read_bytes() != content}

    assert (renew(), renew()) == ({"admin", "user-a"}, set())
    for name in ("admin", "user-a"):
        assert isinstance(load_pem_private_key((tmp_path / f"{name}.key").read_bytes(), None), RSAPrivateKey)


def test_a_ca_that_an_older_version_created_in_the_future_becomes_valid(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    layout = Layout(tmp_path)
    with monkeypatch.context() as patch:
        patch.setattr(pki, "CA_VALID_FROM", in_days(7))
        pki.ensure_pki(layout.pki, SETTINGS, in_days(7))
    old = layout.admin_tls().ca.read_text()
    pki.ensure_pki(layout.pki, SETTINGS)
    new = layout.admin_tls().ca.read_text()
    assert not overdue_files(LocalCluster(layout, SETTINGS))
    assert covers(new, old) and not covers(old, new)
    assert not covers((layout.pki / "store-ca.crt").read_text(), old)


async def test_a_server_that_keeps_its_old_certificate_is_reported(tmp_path: Path) -> None:
    layout = Layout(tmp_path)
    pki.ensure_pki(layout.pki, SETTINGS)
    tls = layout.tls("apiserver")
    static = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    static.load_cert_chain(tls.cert, tls.key)
    async with serving(tls.server_credentials()) as reloading, serving(static) as stale:
        component = replace(apiserver(LocalCluster(layout, SETTINGS)), address=reloading, listens=[stale])
        assert await served_problem(component, layout) == ""
        tls.cert.unlink()
        pki.ensure_pki(layout.pki, SETTINGS)
        assert (await served_problem(component, layout)).startswith(f"{stale} does not serve {tls.cert}")


async def test_a_worker_takes_the_extended_ca_and_completes_an_interrupted_rotation(tmp_path: Path) -> None:
    plane = Layout(tmp_path / "plane")
    worker = Layout(tmp_path / "worker")
    pki.ensure_pki(plane.pki, SETTINGS, in_days(-4000))
    worker.pki.mkdir(parents=True)
    worker.admin_tls().ca.write_bytes(plane.admin_tls().ca.read_bytes())
    pki.ensure_pki(plane.pki, SETTINGS)
    current = plane.tls("kubelet")
    for tls in (worker.tls("kubelet"), worker.tls(SERVING)):
        tls.key.write_bytes(current.key.read_bytes() + current.cert.read_bytes())
        tls.cert.write_bytes((current if tls == worker.tls("kubelet") else plane.tls("proxy")).cert.read_bytes())
    async with serving(plane.tls("apiserver").server_credentials()) as address:
        await asyncio.to_thread(renew_worker, LocalCluster(worker, replace(SETTINGS, joined=address)))
    assert worker.admin_tls().ca.read_bytes() == plane.admin_tls().ca.read_bytes()
    assert worker.tls(SERVING).cert.read_bytes() == current.cert.read_bytes()


@pytest.mark.parametrize(
    ("status", "has_remedy"),
    [({"details": {"causes": [{"reason": CERTIFICATE_REVOKED}]}}, False), ({"details": None}, True), ({}, True)],
)
def test_a_refused_renewal_gets_a_remedy_unless_it_is_a_revocation(status: dict[str, object], has_remedy: bool) -> None:
    refusal = discovery.Refused(401, "any text", discovery._cause_reasons(status))
    assert (REJOIN in str(_refusal_error(refusal))) == has_remedy
