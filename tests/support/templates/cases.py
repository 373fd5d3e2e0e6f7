"""Selects the cases of a comparison, and recognizes the differences that docs/reference/differences.md lists.

KNARR_TEST_TEMPLATES=SEED:COUNT selects other cases than the sample. It can also name a JSON file with a list of cases,
such as templates from public scripts.
"""

import json
import os
import re
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import pytest

from support.seeds import chosen_seed
from support.templates.generator import Case, generate


def select(grammars: dict, idioms: list[Case]) -> list:
    """Return the parameters of a test. The sample always includes ``idioms``."""
    setting = os.environ.get("KNARR_TEST_TEMPLATES", "")
    if setting.endswith(".json"):
        return [case for case in json.loads(Path(setting).read_text()) if case[0] in grammars]
    if setting:
        return generate(grammars, *map(int, setting.split(":")))
    long_sample = [pytest.param(*case, marks=pytest.mark.long) for case in generate(grammars, chosen_seed(2), 400)]
    return [*idioms, *generate(grammars, 1, 60), *long_sample]


class Comparison(NamedTuple):
    """The outputs of ctl and of the real program, which are None after an error, and the real program's error."""

    form: str
    template: str
    actual: str | None
    expected: str | None
    error: str

    def is_only_refused_there(self, error_pattern: str, template_pattern: str = "") -> bool:
        has_error = self.expected is None and re.search(error_pattern, self.error)
        return bool(has_error and re.search(template_pattern, self.template))

    def is_same(self) -> bool:
        """Whether the outputs are equal. kubectl's ``*`` and ``..`` visit the values of a map in a random order."""
        is_path = self.form.startswith(("jsonpath", "custom-columns"))
        if is_path and re.search(r"\.[.*]", self.template) and self.actual and self.expected:
            return sorted(self.actual) == sorted(self.expected)
        return self.actual == self.expected

    def verdict(self) -> str | None:
        """Return "same", or the words of the manual for the difference, or None if the manual does not list it."""
        if self.is_same():
            return "same"
        return next((words for words, applies in DOCUMENTED.items() if applies(self)), None)


DOCUMENTED: dict[str, Callable[[Comparison], object]] = {
    "a hyphen": lambda c: c.is_only_refused_there(r"bad character U\+002D"),
    "the functions of both": lambda c: c.is_only_refused_there('function ".*" not defined'),
    "`join` takes any list": lambda c: c.is_only_refused_there(r"expected \[\]string"),
    "a name of the JSON": lambda c: c.is_only_refused_there(
        "executing", r"\.(Id|Dns\w*|HostIp|NanoCpus|Cpu\w+)\b|index \S*Port"
    ),
    "an empty container": lambda c: (
        c.form == "ps" and c.is_only_refused_there("^failed to execute.*(out of range|incompatible types)")
    ),
    "older versions of the API": lambda c: c.form == "image inspect" and "AttachStderr" in (c.actual or ""),
    "a memory address": lambda c: c.actual and re.search("0x[0-9a-f]{10}", c.expected or ""),
    "the names of docker's types": lambda c: (
        c.actual and re.search(r"%!(\w\(|\(EXTRA .*)(\*?\w+\.[A-Z]|\]string)", c.expected or "")
    ),
    "`&&` and `||`": lambda c: c.is_only_refused_there("", r"\[\?\(.*(&&|\|\|)"),
    "`[*]` on a map": lambda c: c.is_only_refused_there(r"map\[string\]interface {} is not array", r"\[\*\]"),
    "in double quotes": lambda c: c.is_only_refused_there('invalid array index "'),
    "unescaped dots": lambda c: c.actual and re.search(r"\['(a\.b/c|\w+\.crt)'\]", c.template),
    "starts with a bracket": lambda c: c.form == "custom-columns" and c.actual and re.search(r":\{?[\[$]", c.template),
    "shows `<none>`": lambda c: (
        c.form == "custom-columns"
        and "<none>" in (c.actual or "")
        and c.is_only_refused_there("out of bounds|not array|compar|starting index|filter operator")
    ),
}
"""How to recognize each deliberate difference, by words of its paragraph in the manual."""
