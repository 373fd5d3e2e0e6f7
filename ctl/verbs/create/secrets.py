"""``ctl create secret generic``, ``tls`` and ``docker-registry``."""

import json
from collections.abc import Sequence
from pathlib import Path

from ctl.lib.errors import CtlError
from ctl.lib.parsing import cli
from ctl.verbs.create.common import generator
from ctl.verbs.create.configuration import ENV_FILE, FILE, LITERAL, entries
from knarr.image_names import HUB_LOGIN_KEY, encode_auth
from protos.k8s import core_v1_pb2 as core


@generator("generic")
@LITERAL
@FILE
@ENV_FILE
def generic(
    literals: Sequence[str],
    files: Sequence[str],
    env_files: Sequence[str],
    name: str = cli.argument(),
    type_: str = cli.option("--type", default="", metavar="TYPE", help="Type of the secret; default Opaque."),
) -> core.Secret:
    """Create a secret from literals and files: 'ctl create secret generic db --from-literal=password=...'."""
    return core.Secret(metadata={"name": name}, type=type_, data=entries(literals, files, env_files))


@generator("tls")
def tls(
    name: str = cli.argument(),
    cert: str = cli.option("--cert", required=True, metavar="FILE", help="Certificate file, PEM."),
    key: str = cli.option("--key", required=True, metavar="FILE", help="Private key file, PEM."),
) -> core.Secret:
    """Create a TLS secret from a certificate and its key."""
    data = entries((), [f"tls.crt={cert}", f"tls.key={key}"], ())
    _check_pair(data["tls.crt"], data["tls.key"])
    return core.Secret(metadata={"name": name}, type="kubernetes.io/tls", data=data)


def _check_pair(cert: bytes, key: bytes) -> None:
    """Raise CtlError if the key does not belong to the certificate."""
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives.serialization import load_pem_private_key
    from cryptography.x509 import load_pem_x509_certificate

    try:
        same = load_pem_x509_certificate(cert).public_key() == load_pem_private_key(key, None).public_key()
    except (ValueError, TypeError, UnsupportedAlgorithm) as err:
        raise CtlError(f"--cert and --key cannot be read: {err}") from err
    if not same:
        raise CtlError("--key is not the private key of --cert")


@generator("docker-registry")
def docker_registry(
    name: str = cli.argument(),
    server: str = cli.option(
        "--docker-server", default=HUB_LOGIN_KEY, show_default=True, metavar="URL", help="Address of the registry."
    ),
    username: str = cli.option("--docker-username", default="", metavar="NAME"),
    password: str = cli.option("--docker-password", default="", metavar="PASSWORD"),
    email: str = cli.option("--docker-email", default="", metavar="ADDRESS"),
    file: str = cli.option(
        "--from-file", default="", metavar="FILE", help="Docker's config.json, instead of the other flags."
    ),
) -> core.Secret:
    """Create a secret for pulling images, to be listed in a pod's imagePullSecrets."""
    if file:
        config = entries((), [f"x={Path(file)}"], ())["x"]
    elif username and password:
        login = {"username": username, "password": password}
        login |= {"email": email} if email else {}
        login["auth"] = encode_auth(username, password)
        config = json.dumps({"auths": {server: login}}, separators=(",", ":")).encode()
    else:
        raise CtlError("either --from-file or the combination of --docker-username and --docker-password is required")
    data = {".dockerconfigjson": config}
    return core.Secret(metadata={"name": name}, type="kubernetes.io/dockerconfigjson", data=data)


secret = cli.Group(
    "Create a secret: generic, tls or docker-registry.",
    {"generic": generic, "tls": tls, "docker-registry": docker_registry},
)
