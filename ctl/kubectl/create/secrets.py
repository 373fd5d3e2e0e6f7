"""``ctl create secret generic``, ``tls`` and ``docker-registry``."""

from collections.abc import Sequence

lazy from cryptography.exceptions import UnsupportedAlgorithm
lazy from cryptography.hazmat.primitives.serialization import load_pem_private_key
lazy from cryptography.x509 import load_pem_x509_certificate

from knarr.containers.image_names import HUB_LOGIN_KEY, encode_auth
from knarr.control.commands.output import json_text
from knarr.ctl.kubectl.create.common import generator
from knarr.ctl.kubectl.create.configuration import ENV_FILE, FILE, HASH, LITERAL, append_hash, entries
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.protos.k8s import core_v1_pb2 as core

DOCKER_CONFIG = ".dockerconfigjson"


def _secret(name: str, type_: str, data: dict[str, bytes], is_hashed: bool) -> core.Secret:
    obj = core.Secret(metadata={"name": name}, type=type_, data=data)
    if is_hashed:
        append_hash(obj)
    return obj


@generator("generic")
@LITERAL
@FILE
@ENV_FILE
@HASH
def generic(
    literals: Sequence[str],
    files: Sequence[str],
    env_files: Sequence[str],
    is_hashed: bool,
    name: str = cli.argument(),
    type_: str = cli.option("--type", default="", metavar="TYPE", help="Type of the secret; default Opaque."),
) -> core.Secret:
    """Create a secret from literals and files: 'ctl create secret generic db --from-literal=password=...'."""
    return _secret(name, type_, entries(literals, files, env_files), is_hashed)


@generator("tls")
@HASH
def tls(
    is_hashed: bool,
    name: str = cli.argument(),
    cert: str = cli.option("--cert", required=True, metavar="FILE", help="Certificate file, PEM."),
    key: str = cli.option("--key", required=True, metavar="FILE", help="Private key file, PEM."),
) -> core.Secret:
    """Create a TLS secret from a certificate and its key."""
    data = entries((), [f"tls.crt={cert}", f"tls.key={key}"], ())
    _check_pair(data["tls.crt"], data["tls.key"])
    return _secret(name, "kubernetes.io/tls", data, is_hashed)


def _check_pair(cert: bytes, key: bytes) -> None:
    """Raise CtlError if the key does not belong to the certificate."""
    try:
        same = load_pem_x509_certificate(cert).public_key() == load_pem_private_key(key, None).public_key()
    except (ValueError, TypeError, UnsupportedAlgorithm) as err:
        raise CtlError(f"--cert and --key cannot be read: {err}") from err
    if not same:
        raise CtlError("--key is not the private key of --cert")


@generator("docker-registry")
@HASH
def docker_registry(
    is_hashed: bool,
    name: str = cli.argument(),
    server: str = cli.option(
        "--docker-server", default=HUB_LOGIN_KEY, show_default=True, metavar="URL", help="Address of the registry."
    ),
    username: str = cli.option("--docker-username", default="", metavar="NAME"),
    password: str = cli.option("--docker-password", default="", metavar="PASSWORD"),
    email: str = cli.option("--docker-email", default="", metavar="ADDRESS"),
    files: Sequence[str] = cli.option(
        "--from-file",
        multiple=True,
        commas=True,
        metavar="[KEY=]FILE",
        help="Read the credentials from this Docker config.json instead of from flags.",
    ),
) -> core.Secret:
    """Create a secret for pulling images, to be listed in a pod's imagePullSecrets."""
    if files:
        data = entries((), [text if "=" in text else f"{DOCKER_CONFIG}={text}" for text in files], ())
    elif username and password:
        login = {"username": username, "password": password}
        login |= {"email": email} if email else {}
        login["auth"] = encode_auth(username, password)
        fields = ",".join(f'"{key}":{json_text(value)}' for key, value in login.items())  # in kubectl's order
        data = {DOCKER_CONFIG: f'{{"auths":{{{json_text(server)}:{{{fields}}}}}}}'.encode()}
    else:
        raise CtlError("either --from-file or the combination of --docker-username and --docker-password is required")
    return _secret(name, "kubernetes.io/dockerconfigjson", data, is_hashed)


secret = cli.Group(
    "Create a secret: generic, tls or docker-registry.",
    {"generic": generic, "tls": tls, "docker-registry": docker_registry},
)
