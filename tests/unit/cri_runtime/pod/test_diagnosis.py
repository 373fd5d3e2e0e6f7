"""What a container's mounts hide, and which file it executes, read from layers and volumes on disk."""

from pathlib import Path
from typing import Any

import pytest

from knarr.cri_runtime.pod.diagnosis import diagnose
from knarr.linux import host_profiles

CHANGE = "change the attributes of"


@pytest.fixture
def spec(tmp_path: Path) -> Any:
    files = {
        "base/bin/sh": Path("/bin/sh").read_bytes()[:4096],
        "base/app/main.py": b"",
        "top/app/kept": b"",
        "top/srv/crlf": b"#!/bin/sh\r\n",
        "volume/kept": b"#!/bin/sh -e\n",
        "outside": b"#!/secret\n",
    }
    for name, content in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_bytes(content)
    (tmp_path / "volume/link").symlink_to(tmp_path / "outside")
    return {
        "lower": [str(tmp_path / "top"), str(tmp_path / "base")],
        "mounts": [{"source": str(tmp_path / "volume"), "target": "/app"}],
        "process": {"args": ["sh"], "env": ["PATH=/bin"], "cwd": "/srv", "uid": 0},
    }


def test_a_mount_hides_the_files_that_the_volume_lacks(spec: Any) -> None:
    assert diagnose(spec)["hidden_files"] == [{"mount_path": "/app", "names": ["main.py"]}]


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("./crlf", {"path": "/srv/crlf", "missing_interpreter": "/bin/sh\r", "is_outside_path": False}),
        ("crlf", {"path": "/srv/crlf", "is_outside_path": True}),
        ("/app/kept", {"format": "script", "missing_interpreter": "", "is_executable": False}),
        ("/app/main.py", {"path": None}),
        ("/app/link", {"path": None}),
    ],
)
def test_the_program_is_found_as_the_container_sees_it(spec: Any, name: str, expected: dict[str, Any]) -> None:
    spec["process"]["args"] = [name]
    program = diagnose(spec)["program"]
    assert {key: program.get(key) for key in expected} == expected


def test_a_missing_dynamic_loader_is_named(spec: Any) -> None:
    program = diagnose(spec)["program"]
    assert program["format"] == "elf" and "/ld-" in program["missing_interpreter"]


def logged(spec: Any, tmp_path: Path, line: str) -> Any:
    (tmp_path / "log").write_text(f"2026-01-01T00:00:00.1Z stderr F {line}\n")
    spec["process"] |= {"uid": 54321, "gid": 54321, "groups": []}
    for directory in ("volume", "top/srv", "top", "base"):
        (tmp_path / directory).chmod(0o755)
    return diagnose(spec | {"log_path": str(tmp_path / "log")})


@pytest.mark.parametrize(
    ("line", "mode", "expected"),
    [
        ("cat: can't open '/app/kept': Permission denied", 0o600, [("/app/kept", "read")]),
        ("open /app/kept: permission denied", 0o644, [("/app/kept", "write")]),
        ("open /app/kept: permission denied", 0o666, []),
        ("PermissionError: [Errno 13] Permission denied: 'cache/db'", 0o644, [("/srv", "create files in")]),
        ("listen tcp 0.0.0.0:80: bind: permission denied", 0o644, []),
        ("db.py: ERROR: permission denied for table users", 0o644, []),
        ('ERROR: permission denied for database "shop"', 0o644, []),
        ("read /app/kept", 0o600, []),
        ("chmod: /app/kept: Operation not permitted", 0o666, [("/app/kept", CHANGE)]),
        ("chown: crlf: Operation not permitted", 0o666, [("/srv/crlf", CHANGE)]),
        ("chown: changing ownership of '.': Operation not permitted", 0o666, [("/srv", CHANGE)]),
        (
            'initdb: could not change permissions of directory "/app": Operation not permitted',
            0o666,
            [("/app", CHANGE)],
        ),
        ("Error: EPERM: operation not permitted, utime '/app/kept'", 0o666, [("/app/kept", CHANGE)]),
        ('FATAL:  data directory "/app" has wrong ownership', 0o666, [("/app", CHANGE)]),
        ("chmod: /app: Operation not permitted\nstarting\nmigrating\nfailed", 0o666, []),
        ("chmod: /app/absent: Operation not permitted", 0o666, []),
        ("mount: /app: Operation not permitted", 0o666, []),
    ],
)
def test_a_denied_file_is_confirmed_by_its_mode(spec: Any, tmp_path: Path, line: str, mode: int, expected: Any) -> None:
    (tmp_path / "volume/kept").chmod(mode)
    assert [(file["path"], file["action"]) for file in logged(spec, tmp_path, line)["denied_files"]] == expected


@pytest.mark.parametrize(
    ("name", "directories"),
    [("/srv/kept", ["/app"]), ("kept", ["/app"]), ("crlf", []), ("/etc/kept", []), ("link", [])],
)
def test_a_missing_file_is_found_in_another_directory(spec: Any, tmp_path: Path, name: str, directories: Any) -> None:
    facts = logged(spec, tmp_path, f"python3: can't open file '{name}': No such file or directory")
    assert [file["directory"] for file in facts["misplaced_files"]] == directories


@pytest.mark.parametrize(
    ("args", "line", "expected"),
    [
        (["sh", "-c", "exec mysqld"], "", {"/usr/sbin/mariadbd": True}),  # the kernel follows the link
        (["/entrypoint"], "", {"/usr/sbin/named": False}),
        (["/entrypoint"], "named: /etc/zone: Permission denied", {"/usr/sbin/named": True}),
        (["sh"], "named is not installed", {}),
        (["sh", "-c", "ntpd; slapd"], "", {}),  # one is absent, and the other is not executable
    ],
)
def test_the_hosts_profiles_are_reported_for_the_programs_that_it_runs(
    spec: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, args: list[str], line: str, expected: dict[str, bool]
) -> None:
    profiles = [host_profiles.HostProfile("servers", "/usr/sbin/{mariadbd,named,ntpd,slapd}")]
    monkeypatch.setattr(host_profiles, "read_enforced", lambda: profiles)
    programs = tmp_path / "base/usr/sbin"
    programs.mkdir(parents=True)
    for name, mode in (("mariadbd", 0o755), ("named", 0o755), ("slapd", 0o644)):
        (programs / name).touch(mode)
    (programs / "mysqld").symlink_to("mariadbd")
    (tmp_path / "top/entrypoint").write_text("#!/bin/sh\n# not mariadbd\nexec named\n")
    spec["process"] |= {"args": args, "env": ["PATH=/bin:/usr/sbin"]}
    found = logged(spec, tmp_path, line).get("confined_programs", [])
    assert {program["path"]: program["is_certain"] for program in found} == expected
    spec["process"]["apparmor"] = "knarr-default"
    assert "confined_programs" not in logged(spec, tmp_path, line)
