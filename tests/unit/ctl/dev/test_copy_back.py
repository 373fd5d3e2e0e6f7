"""What ``ctl dev --exec`` copies to the host. A directory stands for the container."""

import json
import os
import subprocess
from pathlib import Path

import pytest
from support.dev_plans import pod, write

from knarr.ctl.dev.project.application import load_application
from knarr.ctl.dev.project.choice import Selection
from knarr.ctl.dev.targets.copy_back import transfer
from knarr.ctl.dev.targets.copy_back.paths import find_synced_paths
from knarr.ctl.dev.targets.copy_back.transfer import Container, Result, copying_back
from knarr.ctl.projects.progress import warn

RULES = [
    {"path": "src", "action": "sync", "target": "/app", "ignore": ["tmp", "lock"], "include": "**/*.py"},
    {"path": "src/lock", "action": "rebuild"},
    {"path": "config.ini", "action": "sync", "target": "/etc/app.ini"},
]
COMPOSE = {"compose.yaml": json.dumps({"services": {"web": {"build": ".", "develop": {"watch": RULES}}}})}


@pytest.fixture
def execute(tmp_path, monkeypatch):
    """Run a script as the command, in the container's root. It can edit the host's files in $HOST."""
    root = tmp_path / "container"
    host = tmp_path / "host"
    (root / "app").mkdir(parents=True)
    host.mkdir()
    monkeypatch.chdir(host)
    monkeypatch.setenv("HOST", str(host))
    warn.cache_clear()

    def run(command, sink):
        if "NO_EXCLUDE" in os.environ and "--exclude=.git" in command:
            return Result(1, "tar: failed")
        words = [f"{root}{word}" if word.startswith("/") else word for word in command]
        result = subprocess.run(words, cwd=root / "app", stdout=sink, stderr=subprocess.PIPE)
        return Result(result.returncode, "failed, in any language" if result.stderr else "")

    def execute(on_host, in_container, script):
        write(on_host | {str(root / name): text for name, text in in_container.items()})
        paths = find_synced_paths(load_application(Selection(), host, set()), "web")
        with copying_back(Container(run, ["/app/data"]), paths):
            subprocess.run(["sh", "-ec", script], cwd=root, check=True)

    return execute


def files_in(directory):
    return {str(path): path.read_text() for path in Path(directory).rglob("*") if path.is_file()}


@pytest.mark.parametrize("has_exclude", [True, False])
def test_new_and_changed_files_are_copied_and_listed(execute, capsys, monkeypatch, has_exclude):
    if not has_exclude:
        monkeypatch.setenv("NO_EXCLUDE", "1")
    script = """mkdir app/new app/tmp app/data app/node_modules; ln -s a.py app/link; rm app/gone.py
    for name in app/a.py app/new/b.sql app/lock app/tmp/c app/data/d app/node_modules/e etc/app.ini; do
        printf new >$name
    done"""
    host = {"src/a.py": "old", "src/gone.py": "old", "src/lock": "old", "config.ini": "old"}
    container = {"app/a.py": "old", "app/gone.py": "old", "app/lock": "old", "app/built": "", "etc/app.ini": "old"}
    execute(COMPOSE | host, container, script)
    assert files_in("src") == {"src/a.py": "new", "src/new/b.sql": "new", "src/lock": "new", "src/gone.py": "old"}
    assert Path("config.ini").read_text() == "new"
    assert "Copied to the host: src/new/b.sql (new)" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("host", "container", "meanwhile", "expected"),
    [
        ({"src/a": "old"}, {"app/a": "old"}, "printf mine >$HOST/src/a", {"src/a": "mine"}),
        ({"src/a": "old"}, {"app/a": "old"}, "rm $HOST/src/a", {}),
        ({"src/a": "mine"}, {"app/a": "old"}, ":", {"src/a": "mine"}),
        ({}, {}, "mkdir $HOST/src; printf mine >$HOST/src/a", {"src/a": "mine"}),
    ],
)
def test_a_file_that_was_edited_on_the_host_is_kept(execute, capsys, host, container, meanwhile, expected):
    execute(COMPOSE | host, container, f"printf new >app/a; {meanwhile}")
    assert files_in("src") == expected
    assert "src/a is kept" in capsys.readouterr().err


def test_a_changed_file_of_the_image_is_copied_if_the_host_never_had_it(execute):
    execute(COMPOSE, {"app/lock": "built"}, "printf new >app/lock")
    assert files_in("src") == {"src/lock": "new"}


def test_a_path_that_the_container_lacks_is_no_problem(execute, capsys):
    execute(COMPOSE | {"config.ini": ""}, {}, "mkdir etc; printf new >app/a")
    assert files_in("src") == {"src/a": "new"}
    assert "cannot run tar" not in capsys.readouterr().err


def test_a_link_on_the_host_is_not_followed(execute):
    write({"outside/kept": "", "src/a": ""})
    Path("src/link").symlink_to("../outside")
    execute(COMPOSE, {}, "mkdir app/link; printf new >app/link/b")
    assert files_in("outside") == {"outside/kept": ""}


@pytest.mark.parametrize(
    ("sync", "copy", "generated"),
    [
        ({"manual": [{"src": "src/**/*.py", "dest": "."}]}, ". .", "app/src/b"),
        ({"manual": [{"src": "src/**", "dest": "/srv", "strip": "src/"}]}, ". .", "srv/b"),
        ({"infer": ["**/*.py"]}, "src /srv", "srv/b"),
        ({"infer": ["src/*.py"]}, ". .", "app/src/b"),
    ],
)
def test_the_sync_rules_of_skaffold_apply(execute, sync, copy, generated):
    config = {"apiVersion": "skaffold/v4beta6", "kind": "Config", "manifests": {"rawYaml": ["a.yaml"]}}
    config["build"] = {"artifacts": [{"image": "web", "sync": sync}]}
    files = {"skaffold.yaml": json.dumps(config), "a.yaml": pod("web"), "Dockerfile": f"FROM a\nCOPY {copy}"}
    execute(files | {"src/a.py": ""}, {}, f"mkdir app/src srv; printf new >{generated}")
    assert files_in("src") == {"src/a.py": "", "src/b": "new"}


@pytest.mark.parametrize("in_container", ["old", "edited"])
def test_an_edit_on_the_host_is_no_conflict_if_the_command_changed_nothing_or_made_the_same_edit(in_container):
    assert transfer.decide(transfer.Version("old", True), in_container, "edited") is transfer.Action.NOTHING


def modes_in(directory):
    return {str(path): path.stat().st_mode & 0o7777 for path in Path(directory).rglob("*")}


def test_new_files_and_directories_gain_no_permissions(execute, capsys):
    script = "cd app; mkdir -m 750 empty; touch tool; chmod 4777 tool; umask 077; mkdir keys; echo secret >keys/a"
    execute(COMPOSE, {}, script)
    assert modes_in("src") == {"src/empty": 0o750, "src/tool": 0o755, "src/keys": 0o700, "src/keys/a": 0o600}
    assert "src/empty (new)" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("on_host", "in_container", "script", "expected"),
    [
        (0o664, 0o644, "echo new >a", 0o664),
        (0o644, 0o755, "echo new >a", 0o644),
        (0o644, 0o600, "echo new >a", 0o600),
        (0o644, 0o600, ":", 0o644),
        (0o644, 0o644, "chmod 600 a", 0o600),
        (0o644, 0o644, "chmod 4777 a", 0o755),
        (0o664, 0o664, "touch -d 2001-01-01 $HOST/src/a; chmod 644 a", 0o664),  # as a save and its sync do
        (0o644, 0o644, "rm a; mkdir a", 0o644),
    ],
)
def test_the_mode_of_an_existing_file(execute, on_host, in_container, script, expected):
    for name, mode in {"src/a": on_host, "../container/app/a": in_container}.items():
        write({name: "old"})
        Path(name).chmod(mode)
    execute(COMPOSE, {}, f"cd app; {script}")
    assert modes_in("src") == {"src/a": expected}
