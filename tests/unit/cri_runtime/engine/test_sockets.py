"""Who can connect to the engine, which is equivalent to being root on its node."""

import ssl
import stat

from knarr.cri_runtime.engine import sockets
from knarr.ctl.local.state.pki import create_self_signed


def test_the_socket_is_closed_to_other_users(tmp_path):
    with sockets.listen(tmp_path / "s"):
        assert stat.S_IMODE((tmp_path / "s").stat().st_mode) == 0o660


def test_a_tcp_client_needs_a_certificate_of_the_engines_own_ca(tmp_path):
    (directory := tmp_path / "docker-pki").mkdir()
    for name in ("ca", "server"):
        create_self_signed(directory, name)
    context = sockets.tls_of(tmp_path)
    assert context.verify_mode is ssl.CERT_REQUIRED
    assert context.get_ca_certs(binary_form=True) == [ssl.PEM_cert_to_DER_cert((directory / "ca.crt").read_text())]
