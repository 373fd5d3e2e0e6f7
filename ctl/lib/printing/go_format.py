"""Formats JSON values as Go does: ``Printf``'s verbs, quoted strings, and the escaping functions of templates.

Source: pkg.go.dev/fmt.

This module is pure (it does no I/O).
"""

import re
from collections.abc import Mapping
from decimal import Decimal

from knarr.ctl.lib.printing.go_values import Duration, NilPointer, Struct, type_of
from knarr.formats.units import format_duration, saturated_int

VERB = re.compile(r"%([-+# 0]*)(?:\[(\d+)\])?(\*|\d*)(?:\.(\*|\d*))?(?:\[(\d+)\])?(.?)", re.DOTALL | re.ASCII)
"""Matches a Printf directive, capturing its flags, argument indexes, width, precision and verb."""
WIDTH_MAX = 10**6
"""Go's limit on a width or precision. Go stops reading a format at a further digit after a larger number."""
ESCAPES = dict(zip("\a\b\f\n\r\t\v\\", "abfnrtv\\", strict=True))


def sprint(*values: object) -> str:
    """Format values like Go's ``fmt.Sprint``, which puts a space between two values if neither is a string."""
    parts = []
    for at, value in enumerate(values):
        is_separated = at > 0 and not isinstance(value, str) and not isinstance(values[at - 1], str)
        parts.append(" " * is_separated + _format(value, "v"))
    return "".join(parts)


def sprintf(form: str, *values: object) -> str:
    """Format values like Go's ``fmt.Sprintf``. As in Go, bad verbs and argument counts are reported in the output."""
    position = 0
    is_indexed = False

    def number(text: str | None) -> int | None:
        nonlocal position
        if text != "*":
            return None if text is None else saturated_int(text)
        position += 1
        value = values[position - 1]
        if not isinstance(value, int) or abs(value) > WIDTH_MAX:
            raise TypeError(f"a width or precision must be an integer of at most {WIDTH_MAX}")
        return value

    def replace(match: re.Match[str]) -> str:
        nonlocal position, is_indexed
        flags, first_index, width_text, precision_text, index, verb = match.groups()
        position = saturated_int(first_index) - 1 if first_index else position
        width = number(width_text) or 0
        precision = number(precision_text)
        position = saturated_int(index) - 1 if index else position
        is_indexed = is_indexed or bool(first_index or index)
        if verb in ("%", ""):
            return verb or "%!(NOVERB)"
        if not 0 <= position < len(values):
            return f"%!{verb}({'BADINDEX' if first_index or index else 'MISSING'})"
        position += 1
        return _format(values[position - 1], verb, f"{flags}-" if width < 0 else flags, abs(width), precision)

    for match in VERB.finditer(form):
        if any(saturated_int((digits or "")[:-1]) > WIDTH_MAX for digits in match.group(3, 4)):
            form = form[: match.start()] + "%"
            break
    text = VERB.sub(replace, form)
    if values[position:] and not is_indexed:
        text += f"%!(EXTRA {', '.join(map(_with_type, values[position:]))})"
    return text


def _with_type(value: object) -> str:
    return "<nil>" if value is None else f"{type_of(value)}={sprint(value)}"


def _format(value: object, verb: str, flags: str = "", width: int = 0, precision: int | None = None) -> str:
    """Format one value with a Printf verb. For a list or map, the verb applies to each element."""

    def element(item: object) -> str:
        if item is None:
            return "interface {}(nil)" if is_syntax else "<nil>"
        return _format(item, verb, flags, width, precision)

    is_syntax = verb == "v" and "#" in flags
    text: str | None
    if verb == "T":
        text = type_of(value)
    elif isinstance(value, Mapping):
        items = [f"{element(key)}:{element(item)}" for key, item in sorted(value.items())]
        return f"{type_of(value)}{{{', '.join(items)}}}" if is_syntax else f"map[{' '.join(items)}]"
    elif isinstance(value, (list, tuple)):
        items = [element(item) for item in value]
        return f"{type_of(value)}{{{', '.join(items)}}}" if is_syntax else f"[{' '.join(items)}]"
    elif isinstance(value, Struct):
        has_names = verb == "v" and "+" in flags
        items = [f"{name}:" * has_names + element(item) for name, item in value.fields.items()]
        return element(value.text) if value.text else "&" * value.is_pointer + "{" + " ".join(items) + "}"
    elif isinstance(value, Duration) and verb in "vsqxX":
        text = _string(format_duration(value)[:precision], verb, flags)
    elif value is None or isinstance(value, NilPointer):
        text = "<nil>" if verb == "v" else None
    elif isinstance(value, bool):
        text = str(value).lower() if verb in "tv" else None
    elif isinstance(value, (int, float)):
        text = _number(value, verb, flags.replace("+", "").replace("#", "") if verb == "v" else flags, width, precision)
    else:
        text = quote(str(value)) if is_syntax else _string(str(value)[:precision], verb, flags)
    if text is None:
        default_verb = "d" if type_of(value).startswith("int") else "v"
        shown = "" if value is None else "=" + _format(value, default_verb, flags.replace("#", ""), width, precision)
        return f"%!{verb}({type_of(value)}{shown})"
    return text.ljust(width) if "-" in flags else text.rjust(width, "0" if "0" in flags else " ")


def _string(text: str, verb: str, flags: str) -> str | None:
    if verb == "q":
        is_raw = "#" in flags and "`" not in text and text.replace("\t", "").isprintable()
        return f"`{text}`" if is_raw else quote(text, is_ascii="+" in flags)
    if verb in "xX":
        prefix = "0x" if "#" in flags else ""
        digits = prefix + (text.encode().hex(" ") if " " in flags else text.encode().hex())
        return digits.upper() if verb == "X" else digits
    return text if verb in "sv" else None


def _number(value: float, verb: str, flags: str, width: int, precision: int | None) -> str | None:
    """Format a number with a Printf verb, or return None if the verb does not apply to its type."""
    if isinstance(value, int) and verb in "cqU":
        char = chr(value) if 0 <= value <= 0x10FFFF else "\ufffd"
        return {"c": char, "q": quote(char, "'"), "U": f"U+{value:04X}"}[verb]
    if isinstance(value, int) and verb in "vdboOxX":
        prefixes = {"b": "0b", "o": "0", "x": "0x", "X": "0X"} if "#" in flags else {}
        prefix = "0o" if verb == "O" else prefixes.get(verb, "")
        digits = format(abs(value), {"v": "d", "O": "o"}.get(verb, verb)).zfill(precision or 0)
    elif isinstance(value, float) and verb in "vgG" and precision is None:
        prefix = ""
        digits = _shortest(abs(value), "E" if verb == "G" else "e")
    elif isinstance(value, float) and verb in "vgGeEfF":
        prefix = ""
        digits = format(abs(value), f".{6 if precision is None else precision}{verb.replace('v', 'g')}")
    else:
        return None
    sign = "-" if value < 0 else next((flag for flag in "+ " if flag in flags), "")
    return sign + prefix + (digits.zfill(width - len(sign)) if "0" in flags and "-" not in flags else digits)


def _shortest(value: float, letter: str) -> str:
    """Format a float with as few digits as possible, using an exponent for very large or small values."""
    number = Decimal(repr(value)).normalize()
    if -4 <= number.adjusted() < 6:
        return format(number, "f")
    return format(value, f".{len(number.as_tuple().digits) - 1}{letter}")


def quote(text: str, mark: str = '"', is_ascii: bool = False) -> str:
    """Quote ``text`` as a Go string literal."""

    def escape(char: str) -> str:
        if char == mark or char in ESCAPES:
            return "\\" + ESCAPES.get(char, mark)
        if char.isprintable() and (char.isascii() or not is_ascii):
            return char
        code = ord(char)
        if code < 0x80:
            return f"\\x{code:02x}"
        return f"\\u{code:04x}" if code < 0x10000 else f"\\U{code:08x}"

    return mark + "".join(map(escape, text)) + mark


def unquote(literal: str) -> str:
    """Decode a Go string or character literal. Raises ValueError for an unknown escape sequence."""
    letters = {letter.encode(): char.encode() for char, letter in ESCAPES.items()} | {b'"': b'"', b"'": b"'"}

    def unescape(match: re.Match[bytes]) -> bytes:
        code = match[1]
        if code in letters:
            return letters[code]
        if len(code) == 1:
            raise ValueError("a \\ is written \\\\ here, or put the text between backquotes")
        if code[:1] in b"uU":
            return chr(int(code[1:], 16)).encode()
        return bytes([int(code[1:], 16) if code[:1] == b"x" else int(code, 8)])

    return re.sub(rb"\\(x..|u....|U.{8}|[0-7]{3}|.)", unescape, literal[1:-1].encode()).decode(errors="replace")


def escape_html(text: str) -> str:
    """The template function ``html``."""
    return text.translate({0: "\ufffd", 34: "&#34;", 38: "&amp;", 39: "&#39;", 60: "&lt;", 62: "&gt;"})


def escape_js(text: str) -> str:
    """The template function ``js``."""

    def escape(char: str) -> str:
        if char in "\\'\"":
            return f"\\{char}"
        return char if char.isprintable() and char not in "<>&=" else f"\\u{ord(char):04X}"

    return "".join(map(escape, text))
