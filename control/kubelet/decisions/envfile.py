"""Parses the env files of ``fileKeyRef``.

A file has shell assignments whose values are in single quotes, ``NAME='value'``. A value is literal and may span lines.
Blank lines and comments are skipped. Errors never quote the file, which may hold secrets.

This module is pure (it does no I/O).
"""

BLANKS = b" \t"


def lookup(content: bytes, key: str) -> bytes:
    """Return the first value of ``key`` in an env file, or b"" if the key is missing.

    Raises ValueError if a syntax error is found before the value has been read.
    """
    lines = enumerate(content.replace(b"\r\n", b"\n").split(b"\n"), 1)
    for number, line in lines:
        name, equals, rest = line.lstrip(BLANKS).partition(b"=")
        if name.startswith(b"#") or not (name or equals):
            continue
        if not equals or not name or name != name.rstrip(BLANKS):
            raise ValueError(f"line {number}: expected NAME='value'")
        parts: list[bytes] = []
        if rest == rest.lstrip(BLANKS):  # as in a shell, a blank after "=" makes the value empty
            if not rest.startswith(b"'"):
                raise ValueError(f"line {number}: the value must be in single quotes")
            rest = rest[1:]
            while b"'" not in rest:
                parts.append(rest)
                if (following := next(lines, None)) is None:
                    raise ValueError(f"line {number}: the quote is not closed")
                rest = following[1]
            last, _, tail = rest.partition(b"'")
            if tail.lstrip(BLANKS)[:1] not in (b"", b"#"):
                raise ValueError(f"line {number}: unexpected text after the closing quote")
            parts.append(last)
        if name == key.encode():
            return b"\n".join(parts)
    return b""
