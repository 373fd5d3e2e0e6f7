"""Finds the placeholders ("tokens") that a deployment pipeline is meant to replace, such as ``{{password}}``.

Prometheus, Grafana, Argo and shells use the same syntax for their own templates and variables. Such text is often
intentional in embedded files, scripts and custom resources, so fewer forms count as placeholders there.
This module is pure (it does no I/O).
"""

import re
from base64 import b64decode
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress

from knarr.control.api.serialization.documents import Document
from knarr.cri_runtime.images.errors import InvalidReference
from knarr.cri_runtime.images.oci.reference import parse
from knarr.ctl.dev.project.documents import SETTINGS, is_custom, value_at

_NAME = r"[A-Za-z_][\w.-]*"
_UPPER = r"[A-Z][A-Z0-9_]{2,}"
_BRACES = r"\{\{ *(?!end\b|else\b)(?:\.?(?:Values|[Ee]nv)\.[\w.]+|[A-Za-z_][\w-]*) *\}\}"
_CERTAIN = re.compile(
    rf"#\{{{_NAME}\}}#|\$\{{\{{ *(?:secrets|vars|env)\.\w+ *\}}\}}|@@{_NAME}@@|%%{_UPPER}%%|<path:[^<>\s]+#[^<>\s]+>"
    rf"|(?<![\w.])__(?!FILE__|DIR__|LINE__){_UPPER}__(?!\w)|\b(?:CHANGE|REPLACE)[_-]?(?:ME|THIS|WITH)(?![A-Z])\w*"
)
"""Matches text that is treated as a placeholder wherever it appears, such as ``CHANGE_ME``."""
_LIKELY = re.compile(
    rf"{_BRACES}|#\{{{_NAME}\}}|\(\({_NAME}\)\)|\[\[ ?{_NAME} ?\]\]|<%= *[^%]+%>|^__[A-Za-z]\w*[A-Z]\w*__$"
    rf"|(?<![\w%])(?:%{_UPPER}%|@{_UPPER}@)(?!\w)|(?<![?P])<[A-Za-z][\w -]+>(?!.*</)"
)
"""Matches text such as ``{{name}}`` that is treated as a placeholder only in simple values, and not in scripts."""
_VARIABLE = re.compile(rf"(?<!\$)\$(?:\{{{_NAME}(?::?[-=?][^{{}}]*)?\}}|\((?=[\w.]*[A-Z]){_NAME}\))|^\$[A-Z]+_\w+$")
_CREDENTIAL = re.compile(rf"""(?i:password|secret|token|key|authorization)["']? *[:=] *["']?(?:\w+ )?({_BRACES})""")
_TEMPLATE_KEY = re.compile(r"(?i)format|template|pattern|legend|regex|query|expr|script|prompt|^ps1$")
_FILE_KEY = re.compile(r".*\.(json|ya?ml|toml|xml|html?|conf|cfg|ini|properties|sh|py|js|sql|te?mpl|tpl|txt|rules)")
_SERVICE_VARIABLE = re.compile(r"_SERVICE_(HOST$|PORT)|_PORT_\d+_(TCP|UDP)")
_COMMAND_KEYS = ("command", "args")


def find_tokens(documents: Sequence[Document]) -> dict[str, list[str]]:
    """Map each placeholder in ``documents`` to the places where it occurs, such as "PASSWORD of secret/db"."""
    objects = [item for item in documents if item["kind"] not in ("CustomResourceDefinition", "Template")]
    strings = [(document, *item) for document in objects for item in _strings(_decoded(document), "", False)]
    variables = {key for _, key, _, _ in strings}
    # A container may replace placeholders with sed when it starts, so those in such a script are not reported.
    scripts = "\n".join(text for _, _, text, _ in strings if re.search(r"\bsed ", text))
    found: dict[str, list[str]] = {}
    for document, key, text, is_script in strings:
        tokens = _CERTAIN.findall(text)
        is_file = "\n" in text.strip() or (document["kind"] in SETTINGS and _FILE_KEY.fullmatch(key))
        if not is_custom(document["apiVersion"]):
            tokens += _CREDENTIAL.findall(f"{key}={text}")
        if not (tokens or is_file or is_script or _TEMPLATE_KEY.search(key)):
            tokens = _in_plain_value(document, text, variables - {key})
        place = f"{key} of {document['kind'].lower()}/{value_at(document, 'metadata', 'name')}"
        for token in dict.fromkeys(tokens):
            if token not in scripts:
                found.setdefault(token, []).append(place)
    return found


def first_token(text: str) -> str:
    """Return a part of ``text`` that looks like a placeholder, such as ``${IMAGE}``, or "" if there is none."""
    matches = (pattern.search(text) for pattern in (_CERTAIN, _LIKELY, _VARIABLE))
    return next((match[0] for match in matches if match), "")


def is_placeholder(image: str) -> bool:
    """Return whether ``image`` is a placeholder such as ``<REGISTRY>/app``. Any invalid image name counts as one."""
    try:
        parse(image)
    except InvalidReference:
        return True
    return False


def _in_plain_value(document: Document, text: str, variables: Collection[str]) -> list[str]:
    tokens = []
    for token in _VARIABLE.findall(text):
        name = re.split(r"[:=?]", token.strip("${}()"))[0]
        # Kubernetes itself expands $(NAME), also for variables from envFrom and those that it sets for Services.
        has_source = "envFrom" in str(document) or _SERVICE_VARIABLE.search(name)
        may_be_imported = token.startswith("$(") and name.isupper() and has_source
        is_for_operator = is_custom(document["apiVersion"]) and not name.isupper()
        if not (name in variables or may_be_imported or is_for_operator):
            tokens.append(token)
    is_sentence = " " in _LIKELY.sub("x", text).strip() and document["kind"] != "Secret"
    if not is_sentence and not is_custom(document["apiVersion"]):
        tokens += _LIKELY.findall(text)
    return tokens


def _strings(value: object, key: str, is_script: bool) -> Iterator[tuple[str, str, bool]]:
    """Yield ``(key, text, is_script)`` for each string nested in ``value``, except for image names.

    ``key`` is the name of the field or environment variable. ``is_script`` is whether a shell may run the text.
    """
    if isinstance(value, str) and key != "image":
        yield key, value, is_script
    elif isinstance(value, list):
        for item in value:
            yield from _strings(item, key, is_script)
    elif isinstance(value, dict):
        command = str([value.get(name) for name in _COMMAND_KEYS])
        has_shell = bool(re.search(r"'-[a-z]*c'|\b(ba)?sh'", command))
        if "valueFrom" in value:  # the variable has no text, but other values may refer to it
            yield str(value.get("name")), "", False
        for field, item in value.items():
            name = value.get("name", field) if field == "value" else field
            yield from _strings(item, str(name), has_shell and field in _COMMAND_KEYS)


def _decoded(document: Document) -> Document:
    """Return the object, with the data of a Secret decoded from base64."""
    if document["kind"] != "Secret" or not isinstance(document.get("data"), dict):
        return document
    data = dict(document["data"])
    for key, text in data.items():
        with suppress(ValueError, TypeError):
            data[key] = b64decode(text, validate=True).decode()
    return document | {"data": data}
