"""Converts the values of a Skaffold configuration's Helm release into helm's flags."""

import json
import re
from collections.abc import Iterator, Sequence
from os.path import expanduser

from knarr.control.api.serialization.documents import Document
from knarr.ctl.dev.project.skaffold.artifacts import image_of_artifact
from knarr.ctl.dev.project.skaffold.config import Config, Module
from knarr.ctl.dev.project.skaffold.schema import Scalar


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
    fields = {"": "IMAGE_FULLY_QUALIFIED"}
    if strategy.get("helm", {}).get("explicitRegistry"):
        fields = {".registry": "IMAGE_DOMAIN", ".repository": "IMAGE_REPO_NO_DOMAIN", ".tag": "IMAGE_TAG"}
    elif "helm" in strategy:
        fields = {".repository": "IMAGE_REPO", ".tag": "IMAGE_TAG"}
    for key, artifact in _flatten(artifacts):
        variables = _image_variables([str(artifact)])
        for suffix, variable in fields.items():
            yield f"--set-string={key}{suffix}={variables[variable]}"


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


def _image_variables(images: Sequence[str]) -> dict[str, str]:
    """Return Skaffold's template variables for each image, such as IMAGE_TAG, IMAGE_TAG2 and IMAGE_TAG_api."""
    variables: dict[str, str] = {}
    for number, name in enumerate(images, 1):
        image = image_of_artifact(name)
        repository, tag = image.rsplit(":", 1)
        registry, path = repository.split("/", 1) if "/" in repository else ("", repository)
        values = {
            "IMAGE_NAME": name,
            "IMAGE_REPO": repository,
            "IMAGE_TAG": tag,
            "IMAGE_DIGEST": "",
            "IMAGE_DOMAIN": registry,
            "IMAGE_REPO_NO_DOMAIN": path,
            "IMAGE_FULLY_QUALIFIED": image,
            "DIGEST": image,
            "DIGEST_HEX": tag,
        }
        number_suffix = str(number) if number > 1 else ""
        name_suffix = "_" + re.sub(r"[-./:]", "_", name)
        for suffix in (number_suffix, name_suffix):
            variables |= {key + suffix: value for key, value in values.items()}
    return variables
