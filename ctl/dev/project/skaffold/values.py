"""Converts the values of a Skaffold configuration's Helm release into helm's flags."""

import json
import re
from collections.abc import Iterator, Sequence
from os.path import expanduser
from typing import NamedTuple

from knarr.control.api.serialization.documents import Document
from knarr.ctl.dev.project.skaffold.artifacts import image_of_artifact
from knarr.ctl.dev.project.skaffold.config import Config, Module
from knarr.ctl.dev.project.skaffold.schema import Scalar


class _ImageParts(NamedTuple):
    """The parts of an image name. ``repository`` is the optional ``registry`` followed by ``path``."""

    repository: str
    registry: str
    path: str
    tag: str


def value_flags(release: Document, module: Module, config: Config, images: Sequence[str]) -> Iterator[str]:
    """Yield the Helm flags that set a release's values. ``images`` lists the artifact names. Raises CtlError."""
    variables = _image_variables(images)
    for template in release.get("valuesFiles", ()):
        name = config.expand(template, variables)
        yield f"--values={_locate(name, module)}"
    for key, value in _flatten(release.get("overrides", {}), escapes=True):
        yield _json_flag(key, _typed(value))
    yield from _image_flags(release)
    for key, value in _flatten(release.get("setValues", {})):
        if isinstance(value, str):
            yield f"--set={key}={value}"
        else:
            yield _json_flag(key, value)
    for key_template, value_template in _flatten(release.get("setValueTemplates", {})):
        key = config.expand(key_template, variables)
        text = config.expand(str(value_template or ""), variables)
        # A local image has no digest, so TAG@DIGEST ends with the separator.
        yield f"--set={key}={text.removesuffix('@')}"
    for key, name in release.get("setFiles", {}).items():
        yield f"--set-file={key}={_locate(name or '', module)}"


def _locate(name: str, module: Module) -> str:
    if "://" in name:
        return name
    return str(module.directory / expanduser(name))  # noqa: PTH111 (it never raises)


def _json_flag(key: str, value: object) -> str:
    return f"--set-json={key}={json.dumps(value, default=str)}"


def _image_flags(release: Document) -> Iterator[str]:
    artifacts = release.get("values", {}) | release.get("artifactOverrides", {})
    strategy = release.get("imageStrategy", {})
    for key, artifact in _flatten(artifacts):
        image = image_of_artifact(str(artifact))
        for suffix, text in _image_values(image, strategy).items():
            yield f"--set-string={key}{suffix}={text}"


def _flatten(value: object, key: str = "", escapes: bool = False) -> Iterator[tuple[str, object]]:
    """Flatten nested values into (key, value) pairs, with keys in the syntax of ``helm --set``.

    If ``escapes`` is set, special characters in keys are escaped and lists are not flattened.
    """
    if isinstance(value, dict) and (value or not key):
        for name, item in value.items():
            part = str(name)
            if escapes:
                part = re.sub(r"[.,=\[\\]", r"\\\g<0>", part)
            path = f"{key}.{part}" if key else part
            yield from _flatten(item, path, escapes)
    elif isinstance(value, list) and value and not escapes:
        for index, item in enumerate(value):
            yield from _flatten(item, f"{key}[{index}]")
    else:
        yield key, value


def _typed(value: object) -> object:
    if isinstance(value, dict):
        return {str(key): _typed(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_typed(item) for item in value]
    return value.value if isinstance(value, Scalar) else value


def _split_image(image: str) -> _ImageParts:
    repository, tag = image.rsplit(":", 1)
    registry, separator, path = repository.partition("/")
    if not separator:
        return _ImageParts(repository, registry="", path=repository, tag=tag)
    return _ImageParts(repository, registry, path, tag)


def _image_values(image: str, strategy: Document) -> dict[str, str]:
    parts = _split_image(image)
    if "helm" not in strategy:
        return {"": image}
    if strategy["helm"].get("explicitRegistry"):
        return {".registry": parts.registry, ".repository": parts.path, ".tag": parts.tag}
    return {".repository": parts.repository, ".tag": parts.tag}


def _image_variables(images: Sequence[str]) -> dict[str, str]:
    """Return Skaffold's template variables for each image, such as IMAGE_TAG, IMAGE_TAG2 and IMAGE_TAG_api."""
    variables: dict[str, str] = {}
    for number, name in enumerate(images, 1):
        image = image_of_artifact(name)
        parts = _split_image(image)
        values = {
            "IMAGE_NAME": name,
            "IMAGE_REPO": parts.repository,
            "IMAGE_TAG": parts.tag,
            "IMAGE_DIGEST": "",
            "IMAGE_DOMAIN": parts.registry,
            "IMAGE_REPO_NO_DOMAIN": parts.path,
            "IMAGE_FULLY_QUALIFIED": image,
            "DIGEST": image,
            "DIGEST_HEX": parts.tag,
        }
        number_suffix = str(number) if number > 1 else ""
        name_suffix = "_" + re.sub(r"[-./:]", "_", name)
        for suffix in (number_suffix, name_suffix):
            variables |= {key + suffix: value for key, value in values.items()}
    return variables
