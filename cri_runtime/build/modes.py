"""Compute the mode of a file after ``--chmod``.

Source: chmod(1), without a umask: an octal mode, or changes such as ``u=rwX,go=rX``.

This module is pure (it does no I/O).
"""

import re
from functools import lru_cache

_OCTAL = re.compile(r"0*[0-7]{1,4}\Z")
_CLAUSE = re.compile(r"([augo]*)((?:[-+=][rwxXstugo]*)+)\Z")
_CHANGE = re.compile(r"([-+=])([rwxXstugo]*)")
_WHO = {"u": 0o4700, "g": 0o2070, "o": 0o0007}
_PERMISSIONS = {"r": 0o444, "w": 0o222, "x": 0o111, "s": 0o6000, "t": 0o1000}
_SHIFTS = {"u": 6, "g": 3, "o": 0}


def octal_mode(text: str) -> int | None:
    """Parse an octal file mode, or return None if the text is not octal."""
    return int(text, 8) if _OCTAL.match(text) else None


@lru_cache(512)
def change_mode(text: str, mode: int, is_dir: bool) -> int:
    """The new mode of a file. Raises ValueError if ``text`` is not a valid mode."""
    octal = octal_mode(text)
    if octal is not None:
        return octal
    is_executable = bool(mode & 0o111) or is_dir
    for clause in text.split(","):
        match = _CLAUSE.match(clause)
        if match is None:
            raise ValueError(f'"{clause}" is not a valid mode')
        who = "ugo" if match[1] == "" or "a" in match[1] else match[1]
        for operator, letters in _CHANGE.findall(match[2]):
            mode = _apply_change(mode, who, operator, letters, is_executable)
    return mode


def _apply_change(mode: int, who: str, operator: str, letters: str, is_executable: bool) -> int:
    """Apply one symbolic mode change, such as ``u+x``. ``X`` sets execute bits only if ``is_executable`` is true."""
    mask = 0
    bits = 0
    for one in who:
        mask |= _WHO[one]
    for letter in letters:
        if letter in _SHIFTS:
            bits |= (mode >> _SHIFTS[letter] & 7) * 0o111
        elif letter != "X":
            bits |= _PERMISSIONS[letter]
        elif is_executable or operator == "-":
            bits |= _PERMISSIONS["x"]
    if "t" in letters and who != "o":
        mask |= 0o1000
    bits &= mask
    match operator:
        case "+":
            return mode | bits
        case "-":
            return mode & ~bits
        case _:
            return mode & ~mask | bits
