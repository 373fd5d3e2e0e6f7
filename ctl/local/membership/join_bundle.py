"""Encrypts and decrypts the keys and settings that a new control plane needs to join the cluster.

This bundle is stored in a Secret. Its key appears only in the printed join command, so reading the Secret is not enough
to decrypt it. Source: kubeadm's reference, ``--upload-certs`` and ``--certificate-key``.
"""

import json
import os
from base64 import b64decode, b64encode
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from knarr.control.api.security import jointokens
from knarr.ctl.local.state.layout import ETCD, ETCD_CA, FRONT_PROXY_CA, STORE_CA, Layout
from knarr.ctl.local.state.options import PLANES
from knarr.ctl.local.state.setting_fields import settings_for
from knarr.ctl.local.state.settings import Settings
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s import rbac_v1_pb2 as rbac

CA_FILES = tuple(f"{name}.{suffix}" for name in ("ca", STORE_CA, FRONT_PROXY_CA) for suffix in ("crt", "key"))
ETCD_FILES = (f"{ETCD_CA}.crt", f"{ETCD}.crt", f"{ETCD}.key")
NAME = "knarr-control-plane-"
DATA = "parcel"
KEY_BYTES, NONCE_BYTES = 32, 12
API = "rbac.authorization.k8s.io"


@dataclass(frozen=True)
class JoinBundle:
    """The data for a new control plane: PKI files by name, store members as NAME=URL, and shared settings."""

    files: Mapping[str, bytes]
    members: Sequence[str]
    settings: Mapping[str, Any] = field(default_factory=dict)


def shared(settings: Settings) -> dict[str, Any]:
    """The settings that a new control plane inherits."""
    return settings_for(PLANES, asdict(settings))


def read_files(layout: Layout, names: Sequence[str] = (*CA_FILES, *ETCD_FILES)) -> dict[str, bytes]:
    """The files that all control planes of the cluster have in common. Raises OSError."""
    paths = [*(layout.pki / name for name in names), layout.signing_key, layout.encryption]
    return {path.name: path.read_bytes() for path in paths if path.exists()}


def new_key() -> str:
    """Generate a random AES key, encoded in hexadecimal."""
    return os.urandom(KEY_BYTES).hex()


def seal(bundle: JoinBundle, key: str) -> bytes:
    """Encrypt a bundle."""
    files = {name: b64encode(content).decode() for name, content in bundle.files.items()}
    text = json.dumps({"files": files, "members": [*bundle.members], "settings": dict(bundle.settings)})
    nonce = os.urandom(NONCE_BYTES)
    return nonce + AESGCM(bytes.fromhex(key)).encrypt(nonce, text.encode(), None)


def unseal(sealed: bytes, key: str) -> JoinBundle:
    """Decrypt a join bundle. Raises ValueError if the key is wrong."""
    try:
        text = AESGCM(bytes.fromhex(key)).decrypt(sealed[:NONCE_BYTES], sealed[NONCE_BYTES:], None)
    except InvalidTag:
        raise ValueError("it belongs to another token") from None
    fields: dict[str, Any] = json.loads(text)
    files = {name: b64decode(content) for name, content in fields["files"].items()}
    return JoinBundle(files, fields["members"], settings_for(PLANES, fields["settings"]))


def path_of(token: jointokens.Token) -> str:
    """Return the HTTP API path of the Secret that holds the join bundle for ``token``."""
    return f"/api/v1/namespaces/{jointokens.NAMESPACE}/secrets/{NAME}{token.id}"


def objects(sealed: bytes, token: jointokens.Token, owner: core.Secret) -> Iterator[Any]:
    """Yield the Secret that holds an encrypted bundle, and the RBAC objects that let ``token`` read it.

    The objects belong to ``owner``, the token's Secret, so they are deleted together with the token.
    """
    reference = {"apiVersion": "v1", "kind": "Secret", "name": owner.metadata.name, "uid": owner.metadata.uid}
    metadata = {"name": NAME + token.id, "namespace": jointokens.NAMESPACE, "ownerReferences": [reference]}
    yield core.Secret(metadata=metadata, type="Opaque", data={DATA: sealed})
    rule = rbac.PolicyRule(apiGroups=[""], resources=["secrets"], resourceNames=[NAME + token.id], verbs=["get"])
    yield rbac.Role(metadata=metadata, rules=[rule])
    subject = rbac.Subject(kind="User", apiGroup=API, name=f"system:bootstrap:{token.id}")
    role = rbac.RoleRef(apiGroup=API, kind="Role", name=NAME + token.id)
    yield rbac.RoleBinding(metadata=metadata, subjects=[subject], roleRef=role)
