"""Explains how to install a system library that a dependency cannot load. This module is pure (it does no I/O)."""

import re

MISSING_LIBRARY = re.compile(r"(\S+): cannot open shared object file: No such|loading shared library (\S+): No such")
"""Matches the error messages of glibc and musl for a shared library that is not installed."""
BUNDLED_LIBRARY = re.compile(r"/|-[0-9a-f]{8}\.")
"""Matches a library that is part of a wheel. It is loaded by its path, or has a hash in its name."""
LIBRARY_PACKAGES = {"libstdc++.so.6": ("libstdc++6", "libstdc++"), "libgcc_s.so.1": ("libgcc-s1", "libgcc")}
"""Maps each system library to two package names, one for Debian and one for Fedora and Alpine."""


def library_remedy(cause: BaseException) -> str:
    """Return installation advice if ``cause`` is an error about a missing system library, or else an empty string."""
    match = MISSING_LIBRARY.search(str(cause))
    if not match or BUNDLED_LIBRARY.search(library := match[1] or match[2]):
        return ""
    remedy = f"install the system package that contains {library}"
    if library not in LIBRARY_PACKAGES:
        return remedy
    debian, other = LIBRARY_PACKAGES[library]
    return f"{remedy}: as root, run 'apt-get install {debian}', 'dnf install {other}' or 'apk add {other}'"
