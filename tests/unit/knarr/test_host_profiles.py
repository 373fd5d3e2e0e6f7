"""The host's AppArmor profiles. ``tests/guest/test_host_apparmor.py`` has a kernel load them."""

from pathlib import Path

import pytest

from knarr.linux.host_profiles import HostProfile, parse_source, read_enforced

LOADED = [
    ("/usr/sbin/mysqld", "/usr/sbin/mysqld", "enforce"),
    ("/usr/{,s}bin/q", "<unknown>", "kill"),
    ("declared", "<unknown>", "enforce"),
    ("undeclared", "<unknown>", "enforce"),
    ("docker-default", "docker-default", "enforce"),
    ("learning", "<unknown>", "complain"),
    ("vscode", "<unknown>", "unconfined"),
]
"""The files name, attach and mode, as Linux 6.1 has them for such profiles."""


def test_only_profiles_that_attach_and_deny_are_read(tmp_path: Path) -> None:
    for number, values in enumerate(LOADED):
        (tmp_path / f"loaded/{number}").mkdir(parents=True)
        for file, value in zip(("name", "attach", "mode"), values, strict=True):
            (tmp_path / f"loaded/{number}/{file}").write_text(f"{value}\n")
    (tmp_path / "source").write_text("profile declared /opt/x {\n}\nprofile unloaded /opt/y {\n}\n")
    assert read_enforced(tmp_path / "loaded", tmp_path) == [
        HostProfile("/usr/sbin/mysqld", "/usr/sbin/mysqld"),
        HostProfile("/usr/{,s}bin/q", "/usr/{,s}bin/q"),
        HostProfile("declared", "/opt/x", str(tmp_path / "source")),
        HostProfile("undeclared", "**/undeclared"),
    ]
    assert read_enforced(tmp_path / "no AppArmor", tmp_path) == []


@pytest.mark.parametrize(
    ("source", "attached", "other"),
    [
        ("# /usr/bin/x {\n/usr/sbin/x {\n  /usr/bin/x rix,\n  /usr/{a,b} r,\n}", "/usr/sbin/x", "/usr/bin/x"),
        ("profile x /{,usr/}{,s}bin/x* flags=(attach_disconnected) {}", "/sbin/x2", "/sbin/x/2"),
        ('profile "a b" "/opt/a b/**" (audit) { file, }', "/opt/a b/bin/x", "/opt/a"),
        ("profile /usr/bin/php[0-9].?\n{\n}", "/usr/bin/php8.3", "/usr/bin/php8_3"),
        ("@{exec_path} = @{bin}/x\n@{exec_path} += /opt/y\nprofile x @{exec_path} {\n}", "/opt/y", "/bin/y"),
        ("profile x @{sbin}/x {\n  profile child {\n  }\n}", "/usr/sbin/x", "/usr/sbin/y"),
    ],
)
def test_a_pattern_selects_its_programs(source: str, attached: str, other: str) -> None:
    (profile,) = parse_source(source, "file")
    assert profile.attaches_to(attached) and not profile.attaches_to(other)
