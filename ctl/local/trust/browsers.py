"""Finds the NSS certificate databases of the user's browsers. Under sudo, it searches the invoking user's home."""

import os
import pwd
import re
import shutil
from pathlib import Path
from typing import NamedTuple

NSS_FILE = "cert9.db"
CHROMIUM_DATABASE = ".pki/nssdb"
"""The NSS database directory that every version of Chromium uses if it exists."""
CHROMIUM_PROGRAMS = ("chromium", "chromium-browser", "google-chrome", "brave-browser", "microsoft-edge", "vivaldi")
SANDBOXED_CHROMIUM = (
    "snap/chromium/current/.pki/nssdb",
    "snap/chromium/current/.local/share/pki/nssdb",
    ".var/app/*/.pki/nssdb",
    ".var/app/*/data/pki/nssdb",
)
FIREFOX_PROGRAMS = ("firefox", "firefox-esr")
FIREFOX_ROOTS = (
    ".mozilla/firefox*",
    "snap/firefox*/common/.mozilla/firefox*",
    ".var/app/*/.mozilla/firefox*",
    ".var/app/*/config/mozilla/firefox*",
    ".librewolf",
    ".var/app/*/.librewolf",
)
"""Glob patterns for Firefox's data directories, relative to the user's home."""
PROFILE_PATH = re.compile(rb"^[ \t]*Path=([^\r\n\0]+)", re.MULTILINE)
"""Matches a ``Path=`` line in Firefox's ``profiles.ini``."""


class Databases(NamedTuple):
    """The browsers' certificate database directories, and a message for each skipped browser or profile."""

    directories: list[Path]
    omissions: list[str]


def sudo_user() -> int:
    """Return the UID of the user who ran sudo, or 0 if this process was not started through sudo."""
    user = os.environ.get("SUDO_UID", "")
    return int(user) if user.isdecimal() and not os.geteuid() else 0


def find_databases() -> Databases:
    """Find the certificate databases of Chromium and of all Firefox profiles."""
    user = sudo_user()
    home = Path(pwd.getpwuid(user).pw_dir) if user else Path.home()
    firefox = _find_firefox(home)
    return Databases([*_find_chromium(home), *firefox.directories], firefox.omissions)


def _find_chromium(home: Path) -> list[Path]:
    data = _xdg("XDG_DATA_HOME", home / ".local/share")
    native = [path for path in (home / CHROMIUM_DATABASE, data / "pki/nssdb") if _has_database(path)]
    if not native and any(map(shutil.which, CHROMIUM_PROGRAMS)):  # it has not run yet
        native = [home / CHROMIUM_DATABASE]
    sandboxed = [path for pattern in SANDBOXED_CHROMIUM for path in home.glob(pattern) if _has_database(path)]
    return native + sorted(sandboxed)


def _find_firefox(home: Path) -> Databases:
    roots = [path for pattern in FIREFOX_ROOTS for path in home.glob(pattern)]
    roots += _xdg("XDG_CONFIG_HOME", home / ".config").glob("mozilla/firefox*")
    found = Databases([], [])
    profiles: dict[str, Path] = {}
    for root in sorted(roots):
        paths = sorted(filter(_has_database, root.glob("*")))
        try:
            paths += _read_profiles(root)
        except OSError as err:
            found.omissions.append(f"Skipping the Firefox profiles that {err.filename} lists: {err.strerror}.")
        for path in paths:
            profiles.setdefault(os.path.realpath(path), path)
    for path in profiles.values():
        if reason := _reason_to_skip(path):
            found.omissions.append(f"Skipping the Firefox profile {path}: {reason}.")
        else:
            found.directories.append(path)
    if not profiles and any(map(shutil.which, FIREFOX_PROGRAMS)):
        found.omissions.append("No Firefox profile was found. If you use Firefox, start it once and run this again.")
    return found


def _read_profiles(root: Path) -> list[Path]:
    try:
        content = (root / "profiles.ini").read_bytes()
    except FileNotFoundError, NotADirectoryError:
        return []
    return [root / os.fsdecode(path) for path in PROFILE_PATH.findall(content)]


def _reason_to_skip(profile: Path) -> str:
    if not _has_database(profile):
        return f"it has no {NSS_FILE}. If you use this profile, open it once and run this again"
    if sudo_user() and profile.stat().st_uid != sudo_user():
        return "it belongs to another user"
    return ""


def _has_database(directory: Path) -> bool:
    return os.access(directory / NSS_FILE, os.F_OK)


def _xdg(variable: str, default: Path) -> Path:
    path = Path(os.environ.get(variable, ""))
    return path if path.is_absolute() and not sudo_user() else default
