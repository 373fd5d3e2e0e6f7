"""glibc's /etc/ld.so.cache."""

from knarr.linux.linker_cache import Entry, encode, parse

NAMES = [
    "libz.so.1",
    "libcudart.so",
    "libcuda.so.10",
    "libcuda.so.9",
    "libcuda.so",
    "libc6.so",
    "libc_a.so",
    "libGL.so",
]
ORDER = [
    "libz.so.1",
    "libc6.so",
    "libcudart.so",
    "libcuda.so.10",
    "libcuda.so.9",
    "libcuda.so",
    "libc_a.so",
    "libGL.so",
]
CACHE = encode(Entry(name, f"/lib/{name}", 0x303) for name in NAMES)


def test_entries_are_in_the_order_of_the_linkers_binary_search() -> None:
    assert parse(CACHE) == [Entry(name, f"/lib/{name}", 0x303) for name in ORDER]


def test_a_table_in_the_old_format_is_skipped() -> None:
    assert parse(b"ld-1.7.0" + bytes(8) + CACHE) == parse(CACHE)


def test_a_truncated_cache_has_no_entries() -> None:
    assert not any(parse(CACHE[:size]) for size in range(len(CACHE)))
