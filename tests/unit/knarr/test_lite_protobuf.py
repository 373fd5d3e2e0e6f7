"""Messages without google.protobuf, compared with google.protobuf as the reference implementation."""

from typing import Any

import pytest
from google.protobuf.descriptor import Descriptor, FieldDescriptor
from hypothesis import given, settings
from hypothesis import strategies as st

from knarr.protos.knarr import images_pb2, images_plain_pb2
from knarr.rpc.lite_protobuf import load_protos

pytestmark = pytest.mark.slow

PLAIN = load_protos(images_plain_pb2)
MESSAGES = images_pb2.DESCRIPTOR.message_types_by_name
TEXTS = st.text(st.characters(exclude_categories=["Cs"]), max_size=200)
SCALARS: dict[int, st.SearchStrategy[Any]] = {
    FieldDescriptor.TYPE_STRING: TEXTS,
    FieldDescriptor.TYPE_BYTES: st.binary(max_size=200),
    FieldDescriptor.TYPE_BOOL: st.booleans(),
    FieldDescriptor.TYPE_INT64: st.integers(-(1 << 63), (1 << 63) - 1),
    FieldDescriptor.TYPE_ENUM: st.sampled_from([0, 1]),
}


def values_of(message: Descriptor) -> st.SearchStrategy[dict[str, Any]]:
    """A subset of a message's fields by name; nested messages are dicts too."""
    return st.fixed_dictionaries({}, optional={field.name: _values(field) for field in message.fields}).map(
        lambda values: _one_of_each(message, values)
    )


def _values(field: FieldDescriptor) -> st.SearchStrategy[Any]:
    message = field.message_type
    if message is not None and message.GetOptions().map_entry:
        return st.dictionaries(TEXTS, _values(message.fields_by_name["value"]), max_size=3)
    element = SCALARS[field.type] if message is None else values_of(message)
    return st.lists(element, max_size=3) if field.is_repeated else element


def _one_of_each(message: Descriptor, values: dict[str, Any]) -> dict[str, Any]:
    """Only one field of a oneof can be set."""
    present = [[field.name for field in oneof.fields if field.name in values] for oneof in message.oneofs]
    return {name: value for name, value in values.items() if not any(name in names[1:] for names in present)}


def plain(message: Descriptor, values: dict[str, Any]) -> Any:
    """Build our implementation's message from ``values``."""
    converted = {name: _plain_value(message.fields_by_name[name], value) for name, value in values.items()}
    return getattr(PLAIN, message.name)(**converted)


def _plain_value(field: FieldDescriptor, value: Any) -> Any:
    message = field.message_type
    if isinstance(value, list):
        return [_plain_value(field, item) for item in value]
    if message is not None and message.GetOptions().map_entry:
        return {key: _plain_value(message.fields_by_name["value"], item) for key, item in value.items()}
    return value if message is None else plain(message, value)


def assert_same_fields(ours: Any, theirs: Any, message: Descriptor) -> None:
    """Assert that every field has the same value in both messages."""
    for field in message.fields:
        left = getattr(ours, field.name)
        right = getattr(theirs, field.name)
        inner = field.message_type
        if inner is not None and inner.GetOptions().map_entry:
            assert left.keys() == set(right)
            inner = inner.fields_by_name["value"].message_type
            pairs = [(left[key], right[key]) for key in right]
        else:
            pairs = [*zip(left, right, strict=True)] if field.is_repeated else [(left, right)]
        for one, other in pairs:
            assert_same_fields(one, other, inner) if inner is not None else assert_same(one, other)


def assert_same(one: Any, other: Any) -> None:
    """Assert equal values and types."""
    assert one == other and type(one) is type(other)


@pytest.mark.parametrize("examples", [25, pytest.param(200, marks=pytest.mark.long)])
@pytest.mark.parametrize("name", MESSAGES)
def test_both_read_what_the_other_writes(name: str, examples: int) -> None:
    message = MESSAGES[name]

    @settings(max_examples=examples)
    @given(values_of(message))
    def check(values: dict[str, Any]) -> None:
        theirs = getattr(images_pb2, name)(**values)
        encoded = plain(message, values).SerializeToString()
        assert getattr(images_pb2, name).FromString(encoded) == theirs
        assert_same_fields(getattr(PLAIN, name).FromString(theirs.SerializeToString()), theirs, message)

    check()


def test_plain_methods_have_the_paths_and_types_of_their_services() -> None:
    [service] = images_pb2.DESCRIPTOR.services_by_name.values()
    methods = PLAIN.services[service.name]
    assert {name: method.takes_stream for name, method in methods.items()} == {
        method.name: method.client_streaming for method in service.methods
    }
    for method in service.methods:
        assert methods[method.name].path == f"/{service.full_name}/{method.name}"
        assert type(methods[method.name].parse(b"")) is getattr(PLAIN, method.output_type.name)


def test_enum_values_exist() -> None:
    assert (PLAIN.SaveRequest.DOCKER_ARCHIVE, PLAIN.SaveRequest.OCI_ARCHIVE) == (0, 1)


def test_unknown_fields_are_skipped_when_parsing() -> None:
    newer = b"\x78\x05" + b"\x79" + bytes(8) + b"\x7a\x03abc" + b"\x7d" + bytes(4)  # field 15, in every wire type
    assert PLAIN.Chunk.FromString(newer + b"\x0a\x01x" + newer).data == b"x"


def test_a_nonexistent_field_name_is_rejected() -> None:
    with pytest.raises(AttributeError, match="PushRequest has no field imagee"):
        PLAIN.PushRequest(imagee="x")
    with pytest.raises(AttributeError, match="PushRequest has no field imagee"):
        _ = PLAIN.PushRequest().imagee
