"""Adds certificates to the browser and system trust stores, and removes them again.

Certificates are matched by fingerprint rather than by name, so that an unrelated certificate is never removed.
"""

import os
import re
import shlex
import shutil
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, ClassVar

from knarr.ctl.lib.errors import fail
from knarr.ctl.local.trust.browsers import NSS_FILE
from knarr.ctl.local.trust.record import BROWSER, SYSTEM, fingerprint_of

DEBIAN_ANCHORS = "/usr/local/share/ca-certificates"
SYSTEM_LAYOUTS = {
    "/etc/pki/ca-trust/source/anchors": ("update-ca-trust", "extract"),  # Fedora
    "/etc/ca-certificates/trust-source/anchors": ("update-ca-trust", "extract"),  # Arch
    "/etc/pki/trust/anchors": ("update-ca-certificates",),  # SUSE
    DEBIAN_ANCHORS: ("update-ca-certificates",),
}
"""Maps each distribution's directory for extra CAs to the command that rebuilds its CA bundles."""
LINKS = Path("/etc/ssl/certs")
"""The directory in which Debian's update-ca-certificates creates symlinks. It does not remove stale links."""
HOOKS = Path("/etc/ca-certificates/update.d")
"""The hooks of Debian's update-ca-certificates, which update other trust stores such as Java's."""
HOOK_NAME = re.compile(r"[\w-]+", re.ASCII)
"""Matches the file names that run-parts executes."""
JAVA_KEYSTORE = Path("/etc/ssl/certs/java/cacerts")
ADMIN_PATH = "/usr/sbin:/sbin"
NSS_ENTRY = re.compile(r"^(\S.*?) +(\w*),\w*,\w* *$", re.MULTILINE)
"""Matches a line of ``certutil -L``, and captures the nickname and the TLS trust flags."""


def name_of(fingerprint: str) -> str:
    """The name under which a certificate is stored."""
    return f"knarr-local-ca-{fingerprint[:12]}"


@dataclass(frozen=True)
class BrowserStore:
    """The NSS certificate database of Chromium or of a Firefox profile. Methods raise CtlError and OSError."""

    directory: Path
    kind: ClassVar[str] = BROWSER

    def describe(self, fingerprint: str) -> str:
        """Describe the certificate's entry in this database, for a message to the user."""
        return f"the entry {name_of(fingerprint)} of the browser's database {self.directory}"

    def has(self, fingerprint: str) -> bool:
        """Return whether the database trusts the certificate with this fingerprint."""
        return any(self._holds(name, fingerprint) for name, trust in self._entries() if "C" in trust)

    def add(self, file: Path, fingerprint: str) -> None:
        """Trust a certificate for TLS servers only."""
        if not (self.directory / NSS_FILE).exists():
            _run(["mkdir", "-p", "-m", "700", str(self.directory)], **self._owner())
            self._certutil("-N", "--empty-password")
        self._certutil("-A", "-n", name_of(fingerprint), "-t", "C,,", "-a", input=file.read_text())

    def remove(self, fingerprint: str) -> None:
        """Remove the certificate with this fingerprint, whatever its nickname is."""
        for name, trust in self._entries():
            if ("C" in trust or name == name_of(fingerprint)) and self._holds(name, fingerprint):
                self._certutil("-D", "-n", name)

    def _entries(self) -> list[tuple[str, str]]:
        return NSS_ENTRY.findall(self._certutil("-L")) if (self.directory / NSS_FILE).exists() else []

    def _holds(self, name: str, fingerprint: str) -> bool:
        return fingerprint_of(self._certutil("-L", "-n", name, "-a", check=False).strip()) == fingerprint

    def _certutil(self, *arguments: str, **options: Any) -> str:
        program = _find_program("certutil")
        if not program:
            fail("certutil is missing: install libnss3-tools (Debian), nss-tools (Fedora), nss or mozilla-nss-tools")
        return _run([program, "-d", f"sql:{self.directory}", *arguments], **self._owner(), **options)

    def _owner(self) -> dict[str, Any]:
        """Return the subprocess options that make root run as the database's owner, so that files stay writable."""
        if os.geteuid():
            return {}
        status = next(path for path in (self.directory, *self.directory.parents) if path.exists()).stat()
        return {"user": status.st_uid, "group": status.st_gid, "extra_groups": []} if status.st_uid else {}


@dataclass(frozen=True)
class SystemStore:
    """The system's directory of trusted CAs, and the command that applies it. Methods raise CtlError and OSError."""

    directory: Path
    command: Sequence[str]
    kind: ClassVar[str] = SYSTEM

    def describe(self, fingerprint: str) -> str:
        """Describe the certificate's file and the update command, for a message to the user."""
        return f"{self._path(fingerprint)}, followed by {' '.join(self.command)}"

    def has(self, fingerprint: str) -> bool:
        """Return whether the directory contains the certificate with this fingerprint."""
        return any(_is_certificate(path, fingerprint) for path in self.directory.iterdir())

    def add(self, file: Path, fingerprint: str) -> None:
        """Trust a certificate."""
        target = self._path(fingerprint)
        if os.path.lexists(target) and not _is_certificate(target, fingerprint):
            fail(f"{target} has other content: move it away")
        _run_as_root(["install", "-m", "644", str(file), str(target)])
        self._update()

    def remove(self, fingerprint: str) -> None:
        """Remove the certificate from the system's trust store. Fails if its file has been modified."""
        target = self._path(fingerprint)
        if _is_certificate(target, fingerprint):
            _run_as_root(["rm", "-f", "--", str(target)])
        elif os.path.lexists(target):
            fail(f"{target} has been changed, so it is kept: delete it if you do not need it")
        real_target = os.path.realpath(target)
        links = [str(path) for path in LINKS.glob("*") if os.path.realpath(path) == real_target]
        if links:
            _run_as_root(["rm", "-f", "--", *links])
        if self.directory.exists():
            self._update()
        if str(self.directory) == DEBIAN_ANCHORS:
            _remove_from_derived_stores(fingerprint)

    def _path(self, fingerprint: str) -> Path:
        return self.directory / f"{name_of(fingerprint)}.crt"

    def _update(self) -> None:
        _run_as_root([_find_program(self.command[0]) or self.command[0], *self.command[1:]])


Store = BrowserStore | SystemStore


def store_at(kind: str, directory: str) -> Store:
    """Return the browser or system trust store in ``directory``. Raises CtlError if it is unknown."""
    if kind == BROWSER:
        return BrowserStore(Path(directory))
    if directory not in SYSTEM_LAYOUTS:
        fail(f"{directory} is not a known trust store: remove the knarr local CA from it by hand")
    return SystemStore(Path(directory), SYSTEM_LAYOUTS[directory])


def find_system_stores() -> list[Store]:
    """Return a list with this Linux distribution's trust store, or an empty list if none is recognized."""
    stores = (SystemStore(Path(directory), command) for directory, command in SYSTEM_LAYOUTS.items())
    found: list[Store] = [store for store in stores if store.directory.is_dir() and _find_program(store.command[0])]
    return found[:1]


def is_left_in_java(fingerprint: str) -> bool:
    """Return whether Debian's Java keystore still has a certificate that was removed from the system store."""
    if os.path.lexists(f"{DEBIAN_ANCHORS}/{name_of(fingerprint)}.crt"):
        return False
    try:
        return _java_alias(fingerprint).encode() in JAVA_KEYSTORE.read_bytes()  # JKS does not encrypt aliases
    except OSError:
        return False


def _java_alias(fingerprint: str) -> str:
    return f"debian:{name_of(fingerprint)}.pem"


def _remove_from_derived_stores(fingerprint: str) -> None:
    """Report a removal to Debian's hooks, in the format of update-ca-certificates(8)."""
    for hook in sorted(HOOKS.glob("*")):
        if HOOK_NAME.fullmatch(hook.name) and hook.is_file() and hook.stat().st_mode & 0o111:
            _run_as_root([str(hook)], f"-{LINKS}/{name_of(fingerprint)}.pem\n")
    # Without Java, the hook defers the removal until Java is installed.
    if is_left_in_java(fingerprint) and shutil.which("keytool"):
        command = f"keytool -delete -keystore {JAVA_KEYSTORE} -alias {_java_alias(fingerprint)}"
        fail(f"Java's keystore still has the CA: run '{command}' as root, and then run this again")


def _is_certificate(path: Path, fingerprint: str) -> bool:
    try:
        return path.is_file() and fingerprint_of(path.read_text().strip()) == fingerprint
    except OSError, ValueError:
        return False


def _find_program(name: str) -> str | None:
    return shutil.which(name) or shutil.which(name, path=ADMIN_PATH)


def _run_as_root(argv: Sequence[str], stdin: str = "") -> None:
    if os.geteuid() and not shutil.which("sudo"):
        fail(f"this needs root, and sudo is missing: run '{shlex.join(argv)}' as root, or use --only={BROWSER}")
    path = os.environ.get("PATH", os.defpath)
    environment = os.environ | {"PATH": f"{path}:{ADMIN_PATH}"}  # Java's hook runs dpkg, which requires them
    _run(["sudo", *argv] if os.geteuid() else argv, input=stdin, env=environment)


def _run(argv: Sequence[str], check: bool = True, **options: Any) -> str:
    """Return a program's output. Programs that need a password ask for it on the terminal."""
    options.setdefault("input", "")
    result = subprocess.run(argv, capture_output=True, text=True, errors="replace", check=False, cwd="/", **options)
    if check and result.returncode:
        fail(f"'{shlex.join(argv)}' has failed: {(result.stderr or result.stdout).strip()}")
    return str(result.stdout)
