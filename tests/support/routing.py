"""Plans and certificates for tests of the proxy's HTTP server."""

import datetime
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID


def certificate(host: str) -> str:
    """A self-signed certificate with its key, as PEM."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, host)])
    now = datetime.datetime.now(datetime.UTC)
    signed = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - datetime.timedelta(hours=1))
        .not_valid_after(now + datetime.timedelta(hours=1))
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(host)]), critical=False)
        .sign(key, hashes.SHA256())
    )
    private = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return (signed.public_bytes(serialization.Encoding.PEM) + private).decode()


def route(hostname: str = "", path: str = "/", *filters: Any, path_type: str = "PathPrefix", **more: Any) -> Any:
    """A route to the target ``web``."""
    match = {"path": {"type": path_type, "value": path}}
    return {"hostname": hostname, "match": match, "backends": [{"target": "web", "filters": filters}], **more}


def http_plan(port: int, backends: Any, routes: Any = None, protocol: str = "", certificates: Any = None) -> Any:
    """A plan with one router, ``test``, on loopback. It serves TLS if there are ``certificates``, even none."""
    router = {"port": port, "hosts": {"": routes or [route()]}}
    return {
        "listeners": [{"address": "127.0.0.1", "port": port, "router": "test"}],
        "routers": {"test": router | {"tls": certificates is not None, "certificates": certificates}},
        "targets": {
            "web": {
                "backends": [["127.0.0.1", backend] for backend in backends],
                "policy": "round-robin",
                "affinity_s": 0,
                "protocol": protocol,
            }
        },
    }
