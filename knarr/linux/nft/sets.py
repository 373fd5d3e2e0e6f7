"""Builds netlink requests that create and edit nftables sets and maps. This module is pure (it does no I/O)."""

import sys
from collections.abc import Iterable, Iterator, Mapping

from knarr.linux.netlink import (
    NLM_F_CREATE,
    NLM_F_DUMP,
    NLM_F_EXCL,
    Message,
    Request,
    attr,
    nested,
    parse_attrs,
)
from knarr.linux.nft.tables import request
from knarr.linux.nft.values import (
    ADDRESS_MAX,
    DELSET,
    DELSETELEM,
    END_OF_RANGE,
    GETSETELEM,
    JUMP,
    NEWSET,
    NEWSETELEM,
    SET_DYNAMIC,
    SET_INTERVAL,
    SET_MAP,
    SET_TIMEOUT,
    TYPE_DEVICE_NAME,
    TYPE_IPV4,
    VERDICT,
    be32,
    type_of,
    verdict_value,
)

ELEMENTS_MAX = 500
"""The maximum number of set elements per message."""


def add_map(table: str, name: str, number: int, key: tuple[int, ...], data: tuple[int, ...]) -> Request:
    """Create a map. ``key`` and ``data`` list the ``TYPE_*`` of each field, and ``number`` is the map's ID in the
    batch.
    """
    maps_to = attr(6, be32(type_of(*data))) + attr(7, be32(4 * len(data)))
    return _add_set(table, name, number, SET_MAP, key, maps_to)


def add_verdict_map(table: str, name: str, number: int, key: tuple[int, ...]) -> Request:
    """Create a verdict map, from a concatenated key to the chain to jump to. ``number`` is its id in the batch."""
    return _add_set(table, name, number, SET_MAP, key, attr(6, be32(VERDICT)) + attr(7, be32(0)))


def add_address_set(table: str, name: str, number: int) -> Request:
    """Create a set of address ranges. ``number`` is its id in the batch."""
    return _add_set(table, name, number, SET_INTERVAL, (TYPE_IPV4,))


def add_set(table: str, name: str, number: int, key: tuple[int, ...]) -> Request:
    """Create a set of single values. ``number`` is its id in the batch."""
    return _add_set(table, name, number, 0, key)


def add_device_set(table: str, name: str, number: int) -> Request:
    """Create a set of device names. ``number`` is its id in the batch."""
    byte_order = bytes([0, 4]) + (1).to_bytes(4, sys.byteorder)  # tells ``nft list`` that the keys are not big-endian
    return _add_set(table, name, number, 0, (TYPE_DEVICE_NAME,), attr(13, byte_order))


def add_dynamic_set(table: str, name: str, number: int, key: tuple[int, ...], size: int) -> Request:
    """Create a set that rules add to, with at most ``size`` elements. ``number`` is its id in the batch."""
    return _add_set(table, name, number, SET_DYNAMIC | SET_TIMEOUT, key, nested(9, attr(1, be32(size))))


def _add_set(table: str, name: str, number: int, flags: int, key: tuple[int, ...], extra: bytes = b"") -> Request:
    body = attr(1, table) + attr(2, name) + attr(3, be32(flags))
    key_bytes = sum(16 if part == TYPE_DEVICE_NAME else 4 for part in key)
    body += attr(4, be32(type_of(*key))) + attr(5, be32(key_bytes)) + extra + attr(10, be32(number))
    return request(NEWSET, NLM_F_CREATE, body, f"add nftables set {name}")


def add_values(table: str, name: str, elements: Mapping[bytes, bytes], is_new: bool = True) -> list[Request]:
    """Add entries to a map, or to a set if the values are empty. If ``is_new`` is set, an existing key is an error."""
    return _fill(table, name, [_element(*item) for item in elements.items()], is_new)


def delete_values(table: str, name: str, keys: Iterable[bytes]) -> list[Request]:
    """Delete entries of a map or a set. Fails with ENOENT if one does not exist."""
    key_list = list(keys)
    return [
        delete_elements(table, name, key_list[start : start + ELEMENTS_MAX])
        for start in range(0, len(key_list), ELEMENTS_MAX)
    ]


def flush_set(table: str, name: str) -> Request:
    """Delete all entries of a map or a set."""
    return request(DELSETELEM, 0, attr(1, table) + attr(2, name), f"flush nftables set {name}")


def delete_set(table: str, name: str) -> Request:
    """Delete a map or a set. Fails with EBUSY while a rule uses it."""
    return request(DELSET, 0, attr(1, table) + attr(2, name), f"delete nftables set {name}")


def dump_elements(table: str, name: str) -> Request:
    """List the entries of a set."""
    body = attr(1, table) + attr(2, name)
    return request(GETSETELEM, NLM_F_DUMP, body, f"list nftables set {name}")


def parse_counters(messages: Iterable[Message]) -> Iterator[tuple[bytes, int]]:
    """Yield the entries of a dumped set, each with its packet count."""
    for entry in _parse_entries(messages):
        counter_ = parse_attrs(parse_attrs(entry.get(7, b"")).get(2, b""))
        yield parse_attrs(entry[1])[1], int.from_bytes(counter_.get(2, b""))


def parse_values(messages: Iterable[Message]) -> Iterator[tuple[bytes, bytes]]:
    """Yield the keys and values of a dumped map. The values of a set are empty."""
    for entry in _parse_entries(messages):
        yield parse_attrs(entry[1])[1], parse_attrs(entry.get(2, b"")).get(1, b"")


def _parse_entries(messages: Iterable[Message]) -> Iterator[dict[int, bytes]]:
    for message in messages:
        encoded = parse_attrs(message.payload[4:]).get(3, b"")
        while len(encoded) >= 4:
            length = int.from_bytes(encoded[:2], sys.byteorder)
            yield parse_attrs(encoded[4:length])
            encoded = encoded[(length + 3) & ~3 :]


def add_verdicts(table: str, name: str, chains: dict[bytes, str]) -> list[Request]:
    """Add entries to a verdict map: each key of ``chains`` jumps to its chain."""
    elements = [
        nested(1, nested(1, attr(1, key)), nested(2, verdict_value(JUMP, chain))) for key, chain in chains.items()
    ]
    return _fill(table, name, elements)


def add_ranges(table: str, name: str, ranges: Iterable[tuple[int, int]]) -> list[Request]:
    """Add sorted, disjoint address ranges to a set, each as its first and last address."""
    elements = []
    for first, last in ranges:
        start = nested(1, nested(1, attr(1, be32(first))))
        # The kernel takes the end of a range as an element of its own: the first address after the range.
        end = nested(1, nested(1, attr(1, be32(last + 1))), attr(3, be32(END_OF_RANGE))) if last < ADDRESS_MAX else b""
        elements.append(start + end)
    return _fill(table, name, elements)


def _fill(table: str, name: str, elements: list[bytes], is_new: bool = True) -> list[Request]:
    """Split elements over several messages, because an attribute is limited to 64 KiB."""
    head = attr(1, table) + attr(2, name)
    what = f"fill nftables set {name}"
    flags = NLM_F_CREATE | (NLM_F_EXCL if is_new else 0)
    parts = (elements[start : start + ELEMENTS_MAX] for start in range(0, len(elements), ELEMENTS_MAX))
    return [request(NEWSETELEM, flags, head + nested(3, *part), what) for part in parts]


def delete_elements(table: str, name: str, keys: Iterable[bytes]) -> Request:
    """Delete entries of a map. Fails with ENOENT if one does not exist."""
    return request(DELSETELEM, 0, _elements(table, name, dict.fromkeys(keys, b"")), f"delete entries of {name}")


def _elements(table: str, name: str, elements: dict[bytes, bytes]) -> bytes:
    return attr(1, table) + attr(2, name) + nested(3, *(_element(*item) for item in elements.items()))


def _element(key: bytes, data: bytes) -> bytes:
    return nested(1, nested(1, attr(1, key)), *([nested(2, attr(1, data))] if data else []))
