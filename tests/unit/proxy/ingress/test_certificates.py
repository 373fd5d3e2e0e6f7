"""Which certificates are served."""

import pytest

from knarr.proxy.ingress.certificates import Certificates


def test_an_unusable_certificate_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    certificates = Certificates()
    for _ in range(3):  # every service change resends all certificates
        certificates.update([("a.test", "no PEM"), ("b.test", "no PEM")])
    assert [record.message for record in caplog.records] == ["certificate is not usable"]
