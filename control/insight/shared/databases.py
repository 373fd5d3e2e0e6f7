"""Detects database volumes whose data no longer matches the container's image or credentials.

The official database images create the user and password only if the data directory is empty. A failed login can have
other causes, so it is reported only if the client uses the server's currently configured password. This module is pure
(it does no I/O).
"""

import re
from collections.abc import Iterator, Sequence
from typing import NamedTuple
from urllib.parse import unquote

from knarr.control.insight.formatting import Finding
from knarr.control.insight.shared.subject import Subject

VERSION = r"\d+(?:\.\d+)*"
NAME = r"[\w.$-]{1,64}"
"""The pattern for a database user name. It allows only safe characters, because logs are untrusted."""
INCOMPATIBLE_DATA = (
    ("PostgreSQL", rf"initialized by PostgreSQL version (?P<data>{VERSION}), .* this version (?P<server>{VERSION})"),
    ("MySQL", r"Cannot (?:up|down)grade from (?P<data>\d{5,6}) to (?P<server>\d{5,6})"),
    ("MySQL", r"Cannot boot server version (?P<server>\d{5,6}) on data directory built by version (?P<data>\d{5,6})"),
    ("MySQL", rf"Upgrade .*is not supported.* redo log was created with MySQL (?P<data>{VERSION})"),
    ("MySQL 5.7 or older", r"Cannot open datafile for read-only: 'mysql\.ibd'"),
    ("MariaDB", rf"Upgrade .*is not supported.* redo log was created with MariaDB (?P<data>{VERSION})"),
    ("MongoDB", rf'Invalid featureCompatibilityVersion document.* version: \\?"(?P<data>{VERSION})'),
    # MongoDB logs a hundred lines after the reason. Its exit code 62 has only this meaning.
    ("another version of MongoDB", r'"msg":"Shutting down","attr":\{"exitCode":62\}|shutting down with code:62'),
    ("a newer version of Redis", r"Can't handle RDB format version \d+"),
)
"""Pairs of a database product and a log pattern that shows that the server cannot read that product's data files."""
OLD_LAYOUT = "there appears to be PostgreSQL data in"
"""The message that PostgreSQL 18+ images log when they find data in the old directory layout."""
KEEP_DATA = "go back to the image that wrote the data, which you can then dump for an upgrade"
CREDENTIAL = re.compile(r"://[^/@\s:]*:([^@\s]+)@|(?:password|pwd)=([^;&\s]+)", re.IGNORECASE)
"""Matches a password in a URL or a connection string."""


class Account(NamedTuple):
    """The environment variables that configure a database user, and the log pattern for a failed login."""

    rejection: str
    user_variable: str
    default_user: str
    password_variable: str


POSTGRES_REJECTION = rf"password authentication failed for user \\?[\"']({NAME})"
MYSQL_REJECTION = rf"Access denied for user \\?'({NAME})\\?'@\S+ \(using password: YES\)"
MONGO_REJECTION = r"(?:Mongo\w*Error|OperationFailure|SCRAM-SHA-\d+).*Authentication failed()"
ACCOUNTS = (
    Account(POSTGRES_REJECTION, "POSTGRES_USER", "postgres", "POSTGRES_PASSWORD"),
    Account(POSTGRES_REJECTION, "POSTGRESQL_USERNAME", "postgres", "POSTGRESQL_PASSWORD"),
    Account(POSTGRES_REJECTION, "", "postgres", "POSTGRES_POSTGRES_PASSWORD"),
    *(Account(MYSQL_REJECTION, f"{prefix}_USER", "", f"{prefix}_PASSWORD") for prefix in ("MYSQL", "MARIADB")),
    *(Account(MYSQL_REJECTION, "", "root", f"{prefix}_ROOT_PASSWORD") for prefix in ("MYSQL", "MARIADB")),
    Account(MONGO_REJECTION, "MONGO_INITDB_ROOT_USERNAME", "", "MONGO_INITDB_ROOT_PASSWORD"),
)
DATA_DIRECTORY = re.compile(r"/(var/lib|bitnami)/(postgres|pgsql|mysql|mariadb|mongo)|/data/db")


def find(subject: Subject, log: Sequence[str]) -> list[Finding]:
    """Find signs of incompatible data or changed credentials in the log of a database server or client."""
    finding = _incompatible_data(subject, log) or _old_layout(subject, log) or _changed_login(subject, log)
    return [finding] if finding else []


def _incompatible_data(subject: Subject, log: Sequence[str]) -> Finding | None:
    for product, pattern in INCOMPATIBLE_DATA:
        match = next(filter(None, (re.search(pattern, line) for line in log)), None)
        if match is None:
            continue
        versions = {role: _format_version(text) for role, text in match.groupdict().items()}
        writer = f"{product} {versions['data']}" if "data" in versions else product
        reader = f"version {versions['server']} in image" if "server" in versions else "image"
        text = f"its data was written by {writer}, and {reader} {subject.spec.image} cannot read it"
        return text, [subject.edit(KEEP_DATA), subject.reset_data()]
    return None


def _format_version(text: str) -> str:
    """Convert a MySQL version number such as 80033 to 8.0.33. Other formats are returned unchanged."""
    if not re.fullmatch(r"\d{5,6}", text):
        return text
    return f"{int(text[:-4])}.{int(text[-4:-2])}.{int(text[-2:])}"


def _old_layout(subject: Subject, log: Sequence[str]) -> Finding | None:
    if not any(OLD_LAYOUT in line for line in log):
        return None
    text = f"its volume is laid out for PostgreSQL 17 or older, and image {subject.spec.image} is newer"
    if any(mount.path == "/var/lib/postgresql/data" for mount in subject.mounts()):
        return text, [subject.edit("go back to the older image, or mount a new volume on /var/lib/postgresql")]
    return text, [subject.edit(KEEP_DATA), subject.reset_data()]


def _changed_login(subject: Subject, log: Sequence[str]) -> Finding | None:
    for account in ACCOUNTS:
        matches = (re.search(account.rejection, line) for line in log)
        users = {match[1] for match in matches if match}
        if not users:
            continue
        for server, client in _connections(subject):
            user = server.variables().get(account.user_variable, account.default_user)
            password = server.variables().get(account.password_variable)
            if user and users & {user, ""} and password and password in _passwords(client):
                return _describe_login(subject, server, account)
    return None


def _connections(subject: Subject) -> Iterator[tuple[Subject, Subject]]:
    """Yield the possible (database server, client) pairs that include the given container."""
    for peer in subject.peers():
        if _keeps_data(subject):
            yield subject, peer
        elif _keeps_data(peer):
            yield peer, subject


def _keeps_data(subject: Subject) -> bool:
    """Whether a container has a volume for the data of a database."""
    custom = subject.variables().get("PGDATA")
    if custom and subject.mount_of(custom):
        return True
    return any(DATA_DIRECTORY.match(mount.path) and not mount.is_read_only for mount in subject.mounts())


def _passwords(client: Subject) -> set[str]:
    """The values that a container may send as a password."""
    variables = {name: value for name, value in client.variables().items() if value}
    found = {value for name, value in variables.items() if re.search("PASS|PWD|SECRET", name.upper())}
    for text in (*variables.values(), *client.spec.command, *client.spec.args):
        for in_url, in_string in CREDENTIAL.findall(text):
            found.add(unquote(in_url) or in_string)
    return found


def _describe_login(subject: Subject, server: Subject, account: Account) -> Finding:
    database = "it" if server is subject else f"database {server.name}"
    names = " or ".join(filter(None, (account.password_variable, account.user_variable)))
    text = (
        f"{database} rejects the password that its own {account.password_variable} has now, so {names} changed after "
        "its first start: the image reads them only while its volume is empty"
    )
    keep = server.edit(f"restore the first value of {names}, or log in with it and change the password there")
    return text, [keep, server.reset_data()]
