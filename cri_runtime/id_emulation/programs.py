"""Decides from a program's command line which of its calls the supervisor must see (``calls.TRACED``).

Reporting the recorded owners in stat(2) to all programs would make ``pip install`` several times slower. Only a few
programs pass on or print the owner that they read, so by default only those and their children pay for it.

This module is pure (it does no I/O).
"""

_ACCOUNT_TOOLS = (
    *("useradd", "usermod", "userdel", "groupadd", "groupmod", "groupdel", "gpasswd", "passwd", "chpasswd", "chage"),
    *("chfn", "chsh", "adduser", "addgroup", "deluser", "delgroup", "systemd-sysusers", "systemd-tmpfiles"),
)
_COMPRESSORS = ("gzip", "gunzip", "bzip2", "bunzip2", "xz", "unxz", "zstd", "unzstd")
_READERS = (*_ACCOUNT_TOOLS, *_COMPRESSORS, "chown", "chgrp", "stat", "mv", "patch", "rsync", "cpio", "pax")
_READERS_WITH_OPTION = {
    "cp": ("ap", ("--a", "--pr")),
    "tar": ("cru", ("--cr", "--ap", "--up")),
    "bsdtar": ("cru", ("--cr", "--ap", "--up")),
    "sed": ("i", ("--in",)),
    "ls": ("lnog", ("--fo", "--fu", "--nu")),
    "find": ("", ("-user", "-group", "-uid", "-gid", "-nouser", "-nogroup", "-ls", "-fls", "-printf", "-fprintf")),
}
"""The programs that use owners only with one of these option letters, or with an option that has such a prefix."""
_OTHER_CALLS = {"mv": ("rename",), "ln": ("rename",), "cp": ("rename",), "chmod": ("chmod",), "install": ("chmod",)}
_UNPACKERS = ("dpkg", "apk", "rpm", "tar", "bsdtar", "install")
_MULTI_CALL = ("busybox", "toybox", "coreutils")


class Program:
    """What the emulation knows about a program."""

    def __init__(self, argv: list[str], is_build: bool = False, knows_arguments: bool = True) -> None:
        """Classify a command line. Without ``knows_arguments``, assume that it has every option that matters."""
        name, args = _split(argv)
        # Debian's package scripts use Perl to read owners. Outside of builds, it may run a server.
        reads_owners = name in _READERS or (is_build and name == "perl")
        if name in _READERS_WITH_OPTION:
            reads_owners = not knows_arguments or _has_option(name, args)
        self.traced = frozenset((*_OTHER_CALLS.get(name, ()), *(["stat"] if reads_owners else [])))
        """The groups of calls to intercept."""
        self.is_unpacker = name in _UNPACKERS
        """Whether the owners that it sets come from an archive or from its arguments, instead of from stat(2)."""


def _split(argv: list[str]) -> tuple[str, list[str]]:
    """Return the name of the program, and its arguments. BusyBox and QEMU get that name as their first argument."""
    for index, word in enumerate(argv):
        name = word.rpartition("/")[2]
        if not (name in _MULTI_CALL or name.startswith("qemu-")):
            return name, argv[index + 1 :]
    return "", []


def _has_option(name: str, args: list[str]) -> bool:
    letters, prefixes = _READERS_WITH_OPTION[name]
    given = "".join(arg for arg in args if arg.startswith("-") and not arg.startswith("--"))
    if name.endswith("tar") and args and not args[0].startswith("-"):  # its first options need no dash
        given += args[0]
    return any(letter in given for letter in letters) or any(arg.startswith(prefixes) for arg in args)
