"""Comparing protobuf messages gives the same field sets as comparing their JSON forms."""

import random
from typing import Any

import pytest

from knarr.control.api import kinds
from knarr.control.api.fieldmanager import structure
from knarr.control.api.fieldmanager.comparison import compare
from knarr.control.api.meta import copy_of
from knarr.control.api.serialization.encode import to_json
from knarr.control.api.serialization.fields import fields_of

VALUES: dict[str, list[Any]] = {
    "string": ["", "a", "b"],
    "bytes": [b"", b"a"],
    "bool": [False, True],
    **{name: [0, 1, 2] for name in ("int32", "int64", "double")},
}
SPECIAL = {"quantity": ("string", ["1", "1000m", "2"]), "time": ("seconds", [1, 2]), "intorstring": ("intVal", [0, 1])}


def mutate(message: Any, rng: random.Random, depth: int = 5) -> None:
    """Set, clear and extend random fields, with few different values, so that keys and values often repeat."""
    layout = fields_of(message.DESCRIPTOR)
    if layout.special in SPECIAL:
        name, values = SPECIAL[layout.special]
        setattr(message, name, rng.choice(values))
    if layout.special or not depth:
        return
    for field in layout.ordered:
        value = getattr(message, field.name)
        roll = rng.random()
        if roll < 0.1:
            message.ClearField(field.name)
        elif roll > 0.5 and field.name not in ("spec", "status"):
            continue
        elif field.message:
            key = rng.choice("ab")
            child = value[key] if field.map else rng.choice([*value, value.add()]) if field.repeated else value
            child.SetInParent()
            mutate(child, rng, depth - 1)
        elif field.map:
            value[rng.choice("ab")] = rng.choice(VALUES[field.scalar])
        elif field.repeated:
            value.append(rng.choice(VALUES[field.scalar]))
        else:
            setattr(message, field.name, rng.choice(VALUES[field.scalar]))


@pytest.mark.parametrize("seed", range(2))
def test_messages_compare_like_their_json(seed: int) -> None:
    rng = random.Random(seed)
    compared = 0
    for kind in (kind for kind in kinds.stored() if not kind.custom):
        type_ = structure.of_kind(kind)
        old = kind.message()
        for _ in range(3):
            new = copy_of(old)
            mutate(new, rng)
            try:
                expected = compare(type_, to_json(old), to_json(new))
            except structure.ItemKeyError:  # JSON omits an empty key
                continue
            assert compare(type_, old, new) == expected, kind.kind
            old = new
            compared = compared + bool(expected.changed)
    assert compared > 50
