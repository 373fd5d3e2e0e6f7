"""Encryption at rest, in the Kubernetes storage format."""

import json
from base64 import b64encode
from pathlib import Path
from typing import Any

import pytest

from knarr.control.api.codec import DecodeError
from knarr.control.api.errors import NotFound
from knarr.control.api.kinds import by_name
from knarr.control.apiserver.main import Options, apiserver
from knarr.control.apiserver.store.encryption import ConfigError, read_encryptor
from knarr.ctl.local.state.encryption import write_encryption
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.raftstore.client import Client as Etcd

SECRETS = by_name("secrets")
MAPS = by_name("configmaps")
DEPLOYMENTS = by_name("deployments")
KEY = "/registry/secrets/default/login"


@pytest.fixture
def store_kind() -> str:
    return "raftstore"


def config(path: Path, *providers: dict[str, Any], resources: tuple[str, ...] = ("secrets",)) -> Path:
    entry = {"resources": resources, "providers": providers}
    path.write_text(json.dumps({"kind": "EncryptionConfiguration", "resources": [entry]}))
    return path


def provider(name: str, *keys: str) -> dict[str, Any]:
    entries = [{"name": key, "secret": b64encode(key.encode().ljust(32, b"-")).decode()} for key in keys]
    return {name: {"keys": entries}}


def test_values_use_the_kubernetes_format(tmp_path: Path) -> None:
    """The ciphertext was produced with ``openssl enc -aes-256-cbc``."""
    encryptor = read_encryptor(config(tmp_path / "c", provider("aescbc", "one"), {"identity": {}}))
    encrypted = b"k8s:enc:aescbc:v1:one:" + bytes(16) + bytes.fromhex("41656703f45252a86bfb2e5d6efa2772")
    assert encryptor.open(SECRETS, KEY, encrypted) == (b"hello", False)
    assert encryptor.open(SECRETS, KEY, b"hello") == (b"hello", True), "stored before encryption was on"
    assert encryptor.open(MAPS, KEY, b"hello") == (b"hello", False)


@pytest.mark.parametrize("name", ["aescbc", "aesgcm"])
def test_the_first_provider_encrypts_and_all_decrypt(tmp_path: Path, name: str) -> None:
    old = read_encryptor(config(tmp_path / "old", provider(name, "one"))).seal(SECRETS, KEY, b"x" * 100)
    assert old.startswith(f"k8s:enc:{name}:v1:one:".encode()) and b"xxx" not in old
    both = read_encryptor(config(tmp_path / "both", provider(name, "two", "one")))
    assert both.open(SECRETS, KEY, old) == (b"x" * 100, True)
    assert both.open(SECRETS, KEY, both.seal(SECRETS, KEY, b"y")) == (b"y", False)
    with pytest.raises(DecodeError, match=f"encrypted with k8s:enc:{name}:v1:one:, which is not configured"):
        read_encryptor(config(tmp_path / "two", provider(name, "two"))).open(SECRETS, KEY, old)
    if name == "aesgcm":
        with pytest.raises(DecodeError, match="wrong key"):
            both.open(SECRETS, "/registry/secrets/other/login", old)


def test_wildcards_select_resources_by_group(tmp_path: Path) -> None:
    for resources, expected in (
        ("*.apps", {DEPLOYMENTS}),
        ("*.", {SECRETS, MAPS}),
        ("*.*", {SECRETS, MAPS, DEPLOYMENTS}),
    ):
        encryptor = read_encryptor(config(tmp_path / "c", provider("aesgcm", "k"), resources=(resources,)))
        kinds = (SECRETS, MAPS, DEPLOYMENTS)
        assert {kind for kind in kinds if encryptor.seal(kind, "k", b"x") != b"x"} == expected


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("kind: Pod", "its kind is not EncryptionConfiguration"),
        ("kind: EncryptionConfiguration", "'resources' is missing"),
        (
            '{"kind": "EncryptionConfiguration", "resources": [{"resources": ["a"], "providers": [{"kms": {}}]}]}',
            "kms is",
        ),
    ],
)
def test_an_invalid_configuration_is_rejected_with_a_reason(tmp_path: Path, text: str, message: str) -> None:
    (tmp_path / "c").write_text(text)
    with pytest.raises(ConfigError, match=message):
        read_encryptor(tmp_path / "c")


async def test_secrets_are_encrypted_on_write_and_readable_in_either_form(store: Any, tmp_path: Path) -> None:
    async def rewrite(is_on: bool | None) -> bytes:
        """Write the same secret again with encryption on, off or not configured, and return the stored bytes."""
        if is_on is not None:
            write_encryption(tmp_path / "encryption.json", is_on)
        options = Options(
            (store.url,), "127.0.0.1:1", encryption=tmp_path / "encryption.json" if is_on is not None else None
        )
        async with apiserver(options) as registry, Etcd([store.url]) as etcd:
            try:
                await registry.update(await registry.get(SECRETS, "default", "login"))
            except NotFound:
                await registry.create(
                    core.Secret(metadata={"name": "login", "namespace": "default"}, data={"p": b"pass"})
                )
            assert (await registry.get(SECRETS, "default", "login")).data["p"] == b"pass"
            return (await etcd.range(KEY.encode())).kvs[0].value

    assert b"pass" in await rewrite(None)
    first = await rewrite(True)
    assert first.startswith(b"k8s:enc:aescbc:v1:key1:") and b"pass" not in first
    assert await rewrite(True) == first, "nothing has changed"
    assert b"pass" in await rewrite(False)
    assert (tmp_path / "encryption.json").stat().st_mode & 0o777 == 0o600
