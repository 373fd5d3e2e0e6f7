"""Parses the patches that users write in JSON or YAML, and applies them locally."""

from typing import TYPE_CHECKING, Any

from knarr.control.api.serialization.errors import DecodeError
from knarr.control.api.serialization.parsing import yaml_documents
from knarr.ctl.lib.console.text_files import warn_about
from knarr.ctl.lib.errors import CtlError
lazy from knarr.control.api.codec import from_json, to_json
lazy from knarr.control.api.patching.patch import PatchError, apply_operations, merge, strategic

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject


def parse_patch(text: str, patch_type: str) -> Any:
    """Parse a patch in JSON or YAML. Raises CtlError if its structure is invalid for ``patch_type``."""
    try:
        content = next(iter(yaml_documents(text, warn=warn_about("the patch"))), None)
    except DecodeError as err:
        raise CtlError(f"unable to parse {text!r}: {err}") from err
    expected = list if patch_type == "json" else dict
    if not isinstance(content, expected):
        raise CtlError(
            f"a {patch_type} patch must be {'a list of operations' if expected is list else 'an object'}, not {text!r}"
        )
    return content


def apply_patch(obj: ApiObject, text: str, patch_type: str) -> Any:
    """Apply a patch to the object. Raises CtlError, which names the invalid field."""
    patch = parse_patch(text, patch_type)
    before = to_json(obj)
    try:
        if patch_type == "strategic":
            return from_json(strategic(before, patch, obj.DESCRIPTOR))
        return from_json((merge if patch_type == "merge" else apply_operations)(before, patch))
    except (DecodeError, PatchError) as err:
        raise CtlError(f"cannot apply the patch: {err}") from err
