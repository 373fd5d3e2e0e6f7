"""Writes data as YAML in one of its many spellings, chosen by a seeded generator."""

import json
import re
from random import Random
from typing import Any


class Plain(str):
    """A scalar that is written without quotes, so that its type is the reader's decision."""


class _Merged(dict[str, Any]):
    """The value of a ``<<``. It gets no ``<<`` of its own, which kustomize would merge in the wrong order."""


_PLAIN = """y N yes No on OFF tRUE true False nULL 0755 0o17 089 0x1F 0X1f -0x1f 0b11 1_000 _1 1e3 1E+3 1.e3 .5 -.5 ._5
1. +1 1.10 1:30 = 0x 1.2.3 123e4567 00 a#b"""
SCALARS = [Plain(text) for text in _PLAIN.split()]
TEXTS = ["web", "yes", "1.10", "1e3", "~", "", "two words", "a: b", "it's", 'a "b"', "a\tb", "é ü", "a\nb\n", "a\n\nb"]


def any_data(rng: Random, depth: int = 2) -> dict[str, Any]:
    """A mapping with scalars of every type, lists and further mappings."""
    data: dict[str, Any] = {}
    for key in rng.sample("abcdefgh", rng.randrange(2, 6)):
        choice = rng.randrange(5 if depth else 3)
        if choice < 3:
            data[key] = rng.choice(SCALARS if choice else TEXTS)
        else:
            data[key] = any_data(rng, depth - 1) if choice == 3 else [rng.choice(SCALARS), any_data(rng, depth - 1)]
    return data


def spell(rng: Random, *documents: dict[str, Any], repeats_keys: bool = False) -> bytes:
    """The content of a file with these documents."""
    texts = [_Speller(rng, repeats_keys).document(document) for document in documents]
    text = rng.choice(["", "---\n", "# a comment\n\n", "--- # a comment\n"]) + "\n---\n".join(texts)
    text += rng.choice(["", "\n", "\n\n", "\n...\n"])
    text = text.replace("\n", rng.choice(["\n", "\r\n"]))
    return text.encode(rng.choice(["utf-8", "utf-8", "utf-8-sig", "utf-16"]))


class _Speller:
    def __init__(self, rng: Random, repeats_keys: bool) -> None:
        self._rng = rng
        self._repeats_keys = repeats_keys
        self._anchors: dict[str, object] = {}

    def document(self, data: dict[str, Any]) -> str:
        return self._block(data, "").removeprefix("\n")

    def _members(self, data: dict[str, Any]) -> list[tuple[str, Any]]:
        """The members, of which some come from ``<<`` or follow another value of their key."""
        members = [(self._text(key), value) for key, value in data.items()]
        if len(members) > 1 and not isinstance(data, _Merged) and self._rng.random() < 0.25:
            first, last = next(iter(data)), next(reversed(data))
            merged = _Merged({first: data[first], last: data[last]})
            if "name" not in data and "kind" not in data and isinstance(data[last], str):
                merged[last] = "merged"  # which value wins depends on the order, and on the program
            members.pop(0)
            value = self._rng.choice([merged, [merged, {first: "later"}]])
            members.insert(self._rng.choice([0, len(members)]), ("<<", value))
        if members and self._repeats_keys and self._rng.random() < 0.2:
            key, value = self._rng.choice(members)
            if key == "<<" and isinstance(value, list):
                value = list(value)  # a copy gets no alias, and Go's tools refuse to merge the alias of a list
            members.insert(0, (key, "repeated" if isinstance(value, str) else value))
        return members

    def _block(self, data: Any, indent: str) -> str:
        if isinstance(data, dict):
            starts = [(f"{key}:{self._gap()}", value) for key, value in self._members(data)]
        else:
            starts = [("- ", item) for item in data]
        inner = indent + self._rng.choice(["  ", "    "])
        return "".join(
            f"\n{indent}{start}{self._value(value, inner, isinstance(data, list))}" for start, value in starts
        )

    def _value(self, data: Any, indent: str, is_item: bool) -> str:
        if isinstance(data, dict | list) and data and self._rng.random() < 0.7:
            line_end = "" if is_item else self._line_end()  # no program accepts a tab after a dash
            return line_end + self._block(data, indent)
        if isinstance(data, str) and "\n" in data and self._rng.random() < 0.7:
            header = "|" if data.endswith("\n") else "|-"
            return header + self._line_end() + "".join(f"\n{indent}{line}" for line in data.splitlines())
        return self._flow(data) + self._line_end()

    def _flow(self, data: Any) -> str:
        for name, anchored in self._anchors.items():
            if anchored is data:
                return f"*{name}"
        anchor = self._rng.choice("pqr") if self._rng.random() < 0.3 else ""  # so few that some are redefined
        self._anchors.pop(anchor, None)
        outer = dict(self._anchors)
        if isinstance(data, dict):
            members = [f"{key}:{self._gap()}{self._flow(value)}" for key, value in self._members(data)]
            text = "{" + f",{self._gap()}".join(members) + "}"
        elif isinstance(data, list):
            text = "[" + f",{self._gap()}".join(map(self._flow, data)) + "]"
        else:
            text = self._text(data)
        if anchor and outer == self._anchors:
            self._anchors[anchor] = data
        return f"&{anchor} {text}" if anchor else text

    def _text(self, text: str) -> str:
        if isinstance(text, Plain):
            return text
        spellings = [json.dumps(text), json.dumps(text, ensure_ascii=False)]
        if "\n" not in text:
            spellings.append("'" + text.replace("'", "''") + "'")
        if re.fullmatch(r"(?!yes)[a-zA-Z][\w /.-]*", text):
            spellings += [text] * 4
        return self._rng.choice(spellings)

    def _gap(self) -> str:
        return self._rng.choice([" ", " ", " ", "  ", "\t", " \t"])

    def _line_end(self) -> str:
        return self._rng.choice(["", "", "", " ", "\t", " # a comment", "\t# a comment"])
