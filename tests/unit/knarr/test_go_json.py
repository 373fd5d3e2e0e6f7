"""knarr reads generated JSON as Go's encoding/json does. With KNARR_RECORD=1, the long test records Go's answers."""

import base64
import os
import random
import textwrap
from pathlib import Path
from typing import Any

import pytest

from knarr.formats.go_json import Map, Pointer, StringOrList, conform, loads
from tests.support.go import GO, ask_go, fingerprint

JUDGE = Path(__file__).parent / "judges/json.go"
ANSWERS = JUDGE.with_suffix(".txt")
RECORDED = 600
INNER = {"Kind": str, "Size": int, "Tags": [str]}
OUTER = {
    "User": str,
    "Is": bool,
    "Limit": Pointer(int),
    "Cmd": StringOrList,
    "Env": [str],
    "Labels": Map(str),
    "Disks": Map(INNER),
    "Steps": [INNER],
    "Rootfs": INNER,
    "Check": Pointer(INNER),
}
LOOKALIKES = {"s": "\u017f", "k": "\u212a", "i": "\u0130\u0131", "u": "\u00fc"}
PIECES = [
    *rb"a A \\ \n \u0000 \u00e9 \ud83d \uDE00 \ud83d\ude00 ud800".split(),
    *(b"\xe9", b"\xc3\xa9", b"\xe2\x82", b"\xed\xa0\x80", b"\xf0\x9f\x98", b"\xc0\x80"),
]
WRONG = [b"1.0", b"1e2", b"9223372036854775808", b"true", b'"1"', b"[]", b"{}", b"7", b'"\t"', rb'"\UD800"', b"01"]


def spelling(rng: random.Random, name: str) -> bytes:
    letters = [rng.choice([c, c, c, c.swapcase(), rng.choice(LOOKALIKES.get(c.lower(), c))]) for c in name]
    key = rng.choice([name, name.lower(), "".join(letters), f"\\u{ord(name[0]):04x}{name[1:]}"])
    return f'"{key}"'.encode()


def generate(rng: random.Random, schema: Any) -> bytes:
    """Return a JSON text that mostly fits the schema."""
    if (luck := rng.random()) < 0.16:
        return rng.choice(WRONG) if luck < 0.015 else b"null"
    if isinstance(schema, Pointer):
        return generate(rng, schema.shape)
    if schema is StringOrList:
        return generate(rng, rng.choice([str, [str]]))
    if isinstance(schema, list):
        return b"[%s]" % b",".join(generate(rng, schema[0]) for _ in range(rng.randrange(4)))
    if isinstance(schema, Map):
        keys = rng.choices([b'"a"', b'"A"', b'"\xe9"', rb'"\ud800"'], k=rng.randrange(4))
        return b"{%s}" % b",".join(key + b":" + generate(rng, schema.values) for key in keys)
    if isinstance(schema, dict):
        names = rng.choices(rng.sample([*schema], 3), k=rng.randrange(1, 6))
        return b"{%s}" % b",".join(spelling(rng, name) + b":" + generate(rng, schema[name]) for name in names)
    if schema is str:
        return b'"%s"' % b"".join(rng.choices(PIECES, k=rng.randrange(4)))
    return rng.choice([b"true", b"false"] if schema is bool else [b"0", b"-0", b"5", b"-9223372036854775808"])


def texts(count: int) -> list[bytes]:
    rng = random.Random(1)
    return [generate(rng, OUTER) for _ in range(count)]


def read(text: bytes) -> object:
    try:
        value = conform(loads(text), OUTER)
    except ValueError:
        return None
    assert conform(loads(text, OUTER), OUTER) == value, "loads reads it differently when it has the schema"
    return value


def test_generated_json_is_read_as_go_has_read_it() -> None:
    answers = zip(texts(RECORDED), ANSWERS.read_text().split(), strict=True)
    assert [text for text, answer in answers if fingerprint(read(text)) != answer] == []


@pytest.mark.long
@pytest.mark.needs(GO)
def test_generated_json_is_read_as_go_reads_it() -> None:
    questions = texts(50_000)
    answers = ask_go(JUDGE, [base64.b64encode(text).decode() for text in questions])
    if os.environ.get("KNARR_RECORD"):
        ANSWERS.write_text(textwrap.fill(" ".join(map(fingerprint, answers[:RECORDED])), 120) + "\n")
    assert [(text, answer) for text, answer in zip(questions, answers, strict=True) if read(text) != answer] == []


def test_unknown_fields_and_wrong_types_are_left_to_the_caller() -> None:
    assert loads('{"user": 5, "Other": {"user": null}}', OUTER) == {"User": 5, "Other": {"user": None}}


def test_a_wrong_type_does_not_replace_an_earlier_value() -> None:
    assert loads('{"User": "app", "user": 0}', OUTER) == {"User": "app"}


def test_deep_nesting_is_an_ordinary_error() -> None:
    with pytest.raises(ValueError, match=r"nested too deeply|Expecting value"):
        loads("[" * 1_000_000)
