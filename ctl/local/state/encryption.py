"""Writes the apiserver's settings for the encryption of secrets in the store."""

import json
import os
from base64 import b64encode
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from knarr.storage.files import replace_file

KEY_BYTES = 32


def write_encryption(path: Path, is_on: bool) -> None:
    """Write an EncryptionConfiguration, reusing the file's existing keys or else generating a key.

    If ``is_on`` is false, the keys are used only to decrypt old data. Raises OSError, or ValueError for a damaged file.
    """
    keys = [{"name": "key1", "secret": b64encode(os.urandom(KEY_BYTES)).decode()}]
    with suppress(FileNotFoundError):
        keys = _keys(json.loads(path.read_text()))
    providers: list[dict[str, Any]] = [{"aescbc": {"keys": keys}}, {"identity": {}}]  # the first encrypts
    config = {
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "EncryptionConfiguration",
        "resources": [{"resources": ["secrets"], "providers": providers if is_on else providers[::-1]}],
    }
    replace_file(path, json.dumps(config, indent=2), 0o600)


def _keys(config: Mapping[str, Any]) -> list[dict[str, str]]:
    providers = config["resources"][0]["providers"]
    keys: list[dict[str, str]] = next(provider["aescbc"]["keys"] for provider in providers if "aescbc" in provider)
    return keys
