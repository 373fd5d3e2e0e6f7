"""Makes a few random changes to a valid text, byte string or JSON document."""

import copy
import re

ODD_WORDS = (
    *"\"'`\\{}[]()<>$*?!+-.,:;=/@#%&|~^_ \t\r\n\0",
    *("", "..", "**", "${", "$(", "{{", "null", "nan", "inf", "\\x", "\\u", "\\udc00", "[[:digit:]]", "(?i)"),
    *("0", "-1", "007", "0x", "1_000", "1e999", "1e-999", str(2**31), str(2**63), "9" * 12, "9" * 400, "9" * 4400),
    *("³", "৪", "ß", "İ", "\U0001f40b", "\x85", "\u2029", "\ufeff"),  # Python takes the first two for digits
)
ODD_VALUES = (
    *(None, False, True, 0, -1, 0.5, 1e300, 2**31, 2**63 - 1, 2**64),
    *("", " ", "*", "[", "³", "%", "a=b:c/d", "\0", "9" * 4400),
    *([], [None], [""], ["x"], [2], [[]], [{}], {}, {"": ""}, {"x": None}, {"x": 2}, {"x": []}, {"x": {}}),
)
ODD_BYTES = (b"", b"\0", b"\x7f", b"\x80", b"\xff", b"\xff" * 4, b"\xff" * 8, b"\xc0\x0c")
TEXT_LENGTH_MAX = 20_000


def damage(rng, example):
    """Return a changed copy of an example."""
    change = {str: _change_text, bytes: _change_bytes}.get(type(example), _change_document)
    for _ in range(rng.choice((1, 1, 1, 2, 3))):
        example = change(rng, example)
    return example


def _change_text(rng, text):
    words = re.findall(r"\d+|[^\W\d]+|\W", text) or [""]
    index = rng.randrange(len(words))
    match rng.choice(("replace", "replace", "insert", "repeat", "move")):
        case "replace":
            words[index] = rng.choice(ODD_WORDS)
        case "insert":
            words.insert(index, rng.choice(ODD_WORDS))
        case "repeat":
            words[index] = "".join(words[index : index + rng.randint(1, 2)]) * rng.choice((2, 50, 1500))
        case "move":
            words.insert(rng.randrange(len(words)), words.pop(index))
    return "".join(words)[:TEXT_LENGTH_MAX]


def _change_bytes(rng, data):
    start = rng.randint(0, len(data))
    new = rng.choice(ODD_BYTES) if rng.random() < 0.5 else rng.randbytes(1)
    length = len(new) if rng.random() < 0.8 else rng.choice((0, 1, len(data)))  # most formats have length fields
    return data[:start] + new + data[start + length :]


def _change_document(rng, document):
    document = copy.deepcopy(document)
    if not (members := list(_members(document))):
        return document
    parent, key = rng.choice(members)
    chance = rng.random()
    if chance < 0.1:
        del parent[key]
    elif chance < 0.6 and isinstance(parent[key], str):
        parent[key] = _change_text(rng, parent[key])
    else:
        parent[key] = copy.deepcopy(rng.choice(ODD_VALUES))
    return document


def _members(value):
    if isinstance(value, dict | list):
        for key, member in value.items() if isinstance(value, dict) else enumerate(value):
            yield value, key
            yield from _members(member)
