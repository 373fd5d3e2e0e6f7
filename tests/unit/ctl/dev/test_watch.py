"""Watch rules, the detection of changes, and the edit loop with a target that only records its calls."""

import io
import os
import queue
import shutil
import tarfile
import threading
from pathlib import Path
from unittest.mock import Mock

import pytest
from support.waiting import until

from knarr.ctl.dev.project.builds import Builds
from knarr.ctl.lib.container_paths import Found
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.compose.loader import Options, load
from knarr.ctl.projects.progress import warn
from knarr.ctl.projects.watch import builder, loop
from knarr.ctl.projects.watch.files import EVERYTHING, Watcher
from knarr.ctl.projects.watch.images import Image
from knarr.ctl.projects.watch.index import Index
from knarr.ctl.projects.watch.overlay import Overlay, archive, plan_sync, removal_commands
from knarr.ctl.projects.watch.rules import Rule, reload_rules, rules_of

SYNC = "services: {web: {build: ., develop: {watch: [{path: src, action: sync, target: /app}]}}}"


def write(directory, files):
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)


def rules(directory, service, files=(), warnings=None):
    write(directory, {"compose.yaml": f"services: {{web: {service}}}", **dict.fromkeys(files, "")})
    warn = ([] if warnings is None else warnings).append
    return rules_of(load(Options(project_name="p"), directory, {}, warn), warn)


def files_of(rule, directory):
    return {str(path.relative_to(directory)) for path, stamp in Index(rule).stamps.items() if not stamp.is_directory}


def test_without_rules_the_build_context_causes_rebuilds(tmp_path):
    write(tmp_path, {".dockerignore": "*.md\nnode_modules\n!README.md\nDockerfile\ncompose.yaml\n.dockerignore"})
    names = "Dockerfile a.py NOTES.md README.md node_modules/x .git/HEAD .a.py.swp a.py~ 4913 .#a.py data/db"
    found = rules(tmp_path, "{build: ., volumes: ['./data:/data']}", names.split())
    assert {rule.action for rule in found} == {"rebuild"}
    watched = set().union(*(files_of(rule, tmp_path) for rule in found))
    assert watched == {"Dockerfile", ".dockerignore", "a.py", "README.md"}
    assert Index(found[-1]).directories == {str(tmp_path)}


def test_ignore_and_include_are_relative_to_the_path(tmp_path):
    write(tmp_path, {".dockerignore": "src/secret.py"})
    rule = "{path: src, action: sync, target: /app, ignore: [gen/], include: '**/*.py'}"
    names = ["src/a.py", "src/b/c.py", "src/gen/d.py", "src/e.txt", "src/secret.py"]
    found = rules(tmp_path, f"{{build: ., develop: {{watch: [{rule}]}}}}", names)
    assert files_of(found[-1], tmp_path) == {"src/a.py", "src/b/c.py"}


def test_a_rule_that_names_an_ignored_path_overrides_dockerignore(tmp_path):
    write(tmp_path, {".dockerignore": "conf"})
    found = rules(tmp_path, "{build: ., develop: {watch: [{path: conf, action: restart}]}}", ["conf/a"])
    assert files_of(found[-1], tmp_path) == {"conf/a"}


def test_nothing_is_synced_into_a_bind_mount(tmp_path):
    watch = "develop: {watch: [{path: src, action: sync, target: /app/src}]}"
    warnings = []
    (inside,) = rules(tmp_path, f"{{image: a, volumes: ['./other:/app'], {watch}}}", ["src/a", "src/up/b"], warnings)
    assert (inside.target, len(warnings)) == ("", 1)
    (above,) = rules(tmp_path, f"{{image: a, volumes: ['./other:/app/src/up'], {watch}}}")
    assert (above.target, files_of(above, tmp_path)) == ("/app/src", {"src/a"})


@pytest.mark.parametrize(
    ("rule", "message"),
    [
        ("{action: sync, target: /a}", "needs a path"),
        ("{path: ., action: copy}", "must be one of sync"),
        ("{path: ., action: sync}", "needs a target"),
        ("{path: ., action: sync, target: app}", "must be an absolute path"),
        ("{path: ., action: sync+exec, target: /a}", "needs exec.command"),
        ("{path: ., action: rebuild}", "build section"),
        ("{path: '*.py', action: restart}", "cannot be a pattern"),
        ("{path: ., action: restart, ignore: ['[']}", "syntax error"),
    ],
)
def test_an_invalid_rule_is_named(tmp_path, rule, message):
    with pytest.raises(CtlError, match=rf"services.web.develop.watch\[0\].*{message}"):
        rules(tmp_path, f"{{image: a, develop: {{watch: [{rule}]}}}}")


def test_a_directory_of_manifests_is_not_watched_recursively(tmp_path):
    write(tmp_path, dict.fromkeys(["a.yaml", "notes.txt", "old/b.yaml"], ""))
    assert files_of(reload_rules([tmp_path])[0], tmp_path) == {"a.yaml"}


def test_renames_become_copies_and_deletions_of_known_files(tmp_path):
    write(tmp_path, {"old/a": "a", "old/deep/b": "b", "same": "", "saved": "1"})
    index = Index(Rule("web", "sync", tmp_path, "/app", context=tmp_path))
    overlay = Overlay()
    (tmp_path / "old").rename(tmp_path / "new")
    write(tmp_path, {"draft": "22"})
    (tmp_path / "draft").rename(tmp_path / "saved")
    (tmp_path / "link").symlink_to("/etc")
    for name in ("old", "new", "draft", "saved", "link"):
        for change in index.update(tmp_path / name):
            overlay.add(change)
    assert list(removal_commands(overlay.entries)) == [
        ["rm", "-f", "--", "/app/old/deep/b", "/app/old/a"],
        ["rmdir", "--", "/app/old/deep", "/app/old"],
    ]
    _, sources = plan_sync(overlay.entries, Mock(probe=lambda paths: dict.fromkeys(paths, Found.DIRECTORY)), ())
    data = archive(sources)
    with tarfile.open(fileobj=io.BytesIO(data)) as tar:
        assert tar.getnames() == ["app/link", "app/new/a", "app/new/deep/b", "app/saved"]
        assert (tar.getmember("app/link").linkname, tar.extractfile("app/saved").read()) == ("/etc", b"22")
    assert index.update(EVERYTHING) == []


def test_only_the_deletion_of_a_file_of_the_image_needs_a_build(tmp_path):
    write(tmp_path, {"built": ""})
    index = Index(Rule("web", "sync", tmp_path, "/app", context=tmp_path))
    overlay = Overlay()
    for step in ((tmp_path / "added").touch, (tmp_path / "added").unlink, (tmp_path / "built").unlink):
        step()
        overlay.add(*index.update(tmp_path))
    assert [target for target, entry in overlay.entries.items() if entry.needs_build] == ["/app/built"]


def test_the_watcher_follows_new_and_replaced_directories(tmp_path):
    events = queue.SimpleQueue()
    source = tmp_path / "a/src"
    watcher = Watcher(events.put)
    watcher.set_rules([Rule("web", "sync", source, "/app")])

    def save_and_wait(name):
        write(source, {name: ""})
        until(lambda: any(c.new and c.path == source / name for c in watcher.changes(events.get(timeout=60))), name)

    try:
        save_and_wait("deep/one")
        save_and_wait("deep/two")
        shutil.rmtree(source)
        save_and_wait("deep/three")
        save_and_wait(os.fsdecode(b"deep/\xff"))
    finally:
        watcher.close()


class Recorder:
    """A target and a builder. Each poll performs the next edit, and reports it to the loop."""

    keeps_files = False

    def __init__(self, directory, edits):
        self.directory = directory
        self.edits = list(edits)
        self.calls = []

    def run(self, monkeypatch, owner=""):
        monkeypatch.setattr(builder, "build", self.build)
        monkeypatch.setattr(loop, "Images", lambda context: self)
        monkeypatch.setattr(Watcher, "_watch_directories", lambda *_: None)
        monkeypatch.setattr(loop.Loop, "_wait", self.wait)
        monkeypatch.setattr(loop, "GATHER_S", 600)
        self.loop = loop.Loop(None, prunes=False, owner=owner)
        with pytest.raises(KeyboardInterrupt):
            self.loop.run(self)
        return self.calls

    def wait(self):
        for thread in threading.enumerate():
            if thread.name.startswith("build "):
                thread.join()
        return {EVERYTHING}

    def record_build(self, name):
        pass

    def build(self, context, project, names):
        self.calls.append("build")
        if "edit" in (self.directory / "src/a").read_text():  # a file is saved during the build
            write(self.directory, {"src/a": "later"})
        if "bad" in (self.directory / "src/a").read_text():
            raise CtlError("the build failed")

    def load(self, sources):
        return load(Options(project_name="p"), self.directory, {}, print, (), sources)

    def deploy(self, overlays, rebuilt, held):
        if "web" not in held:
            self.calls.append(f"deploy {sorted(overlays['web'].entries)}")

    def sync(self, name, overlays, restart, hooks):
        self.calls.append(f"sync {sorted(overlays[name].entries)}")

    def poll(self, overlays):
        if self.loop.builder.in_progress:
            return
        if not self.edits:
            raise KeyboardInterrupt
        write(self.directory, self.edits.pop(0))


@pytest.mark.parametrize(
    ("first", "edits", "expected"),
    [
        ("ok", [{"src/b": ""}, {"Dockerfile": "new"}], ["build", "deploy []", "sync ['/app/b']", "build", "deploy []"]),
        ("ok", [{"src/b": "", "Dockerfile": "new"}], ["build", "deploy []", "build", "deploy []"]),
        ("bad", [{}, {"src/a": "fixed"}], ["build", "build", "deploy []"]),
        ("ok", [{"compose.yaml": "["}, {"compose.yaml": SYNC}], ["build", "deploy []", "build", "deploy []"]),
        ("ok", [{".env": "A=1"}, {"unwatched": ""}], ["build", "deploy []", "build", "deploy []"]),
        ("ok", [{".dockerignore": "src/b"}, {"src/b": ""}], ["build", "deploy []", "build", "deploy []"]),
        ("edit", [], ["build", "deploy []", "sync ['/app/a']"]),
    ],
    ids=["sync", "rebuild-wins", "failed-build", "invalid-file", "env-file", "dockerignore", "during-build"],
)
def test_the_loop(tmp_path, monkeypatch, first, edits, expected):
    write(tmp_path, {"compose.yaml": SYNC, "Dockerfile": "", "src/a": first})
    assert Recorder(tmp_path, edits).run(monkeypatch) == expected


@pytest.mark.parametrize(
    ("edit", "is_built"),
    [
        ({"compose.yaml": SYNC.replace("web:", "db: {image: db}, web:")}, False),
        ({"compose.yaml": SYNC.replace("web:", "worker: {image: p-web}, web:")}, True),
        ({"compose.yaml": SYNC.replace("build:", "user: me, build:")}, True),
        ({".env": "A=1", "Dockerfile": "new"}, True),
    ],
    ids=["other-service", "new-user-of-the-image", "own-settings", "own-dockerfile"],
)
def test_a_reload_does_not_rebuild_a_container_that_has_only_been_synced(tmp_path, monkeypatch, edit, is_built):
    write(tmp_path, {"compose.yaml": SYNC, "Dockerfile": "", "src/a": ""})
    target = Recorder(tmp_path, [{"src/b": ""}, edit])
    target.keeps_files = True
    assert target.run(monkeypatch)[3:] == (["build", "deploy []"] if is_built else ["deploy ['/app/b']"])


MOUNTED = "services: {web: {build: {args: {KIND: dev}}, volumes: ['.:/app']}}"


@pytest.mark.parametrize(
    ("steps", "expected"),
    [
        ("COPY a.txt .; RUN a; COPY app.py .", "a.txt"),
        ("WORKDIR $HOME; COPY package*.json ./; RUN a; COPY . .", "package.json package-lock.json"),
        ("ARG KIND=a; ADD /requirements/${KIND}.txt .; RUN a", "requirements/dev.txt"),
        ("COPY ./requirements /r; RUN a", "requirements/dev.txt"),
        ("RUN --mount=type=bind,source=a.txt,target=/a --mount=type=cache,target=/c a", "a.txt"),
        ("COPY a.txt .; FROM base; RUN a", "a.txt"),
        ("COPY a.txt .; RUN a; FROM other", ""),
        ("COPY --from=other a.txt .; RUN a", ""),
        ("COPY . .; RUN a", "package.json requirements/dev.txt"),
        ("COPY * ./; RUN a", "package.json requirements/dev.txt"),
        ("COPY missing .; RUN a", "missing"),
        ("NONSENSE", ""),
    ],
)
def test_a_mounted_file_causes_a_rebuild_if_the_build_installs_from_it(tmp_path, steps, expected):
    write(tmp_path, {"Dockerfile": f"FROM a AS base; {steps}".replace("; ", "\n")})
    names = ["a.txt", "app.py", "package.json", "package-lock.json", "requirements/dev.txt"]
    found = rules(tmp_path, "{build: {args: {KIND: dev}}, volumes: ['.:/app']}", names)
    assert {str(rule.path.relative_to(tmp_path)) for rule in found if rule.is_installed} == {*expected.split()}


def test_only_new_content_of_an_installed_file_causes_a_rebuild(tmp_path, monkeypatch):
    write(tmp_path, {"compose.yaml": MOUNTED, "Dockerfile": "FROM a", "src/a": "", "list": "1"})
    edits = [{"list": "2"}, {"Dockerfile": "FROM a\nCOPY list .\nRUN a"}, {"list": "2"}, {"list": "33"}, {"src/a": "b"}]
    assert Recorder(tmp_path, edits).run(monkeypatch).count("build") == 3


@pytest.mark.parametrize(("limit", "named"), [(100, "b.py"), (2, "your files")])
def test_the_first_save_in_a_mount_is_explained_once(tmp_path, monkeypatch, capsys, limit, named):
    names = ["db.sqlite3", "b.py", "a.py"]
    text = "services: {web: {image: a, working_dir: /app, volumes: ['.:/app']}}"
    write(tmp_path, {"compose.yaml": text, **dict.fromkeys(names, "")})
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("knarr.ctl.projects.watch.mounted.ENTRIES_MAX", limit)
    assert Recorder(tmp_path, [{name: "new"} for name in names]).run(monkeypatch, owner="a") == ["deploy []"]
    [note] = [line for line in capsys.readouterr().err.splitlines() if not line.startswith("Watching")]
    assert note.startswith(f"Note: web mounts {named},") and "press x" in note


def test_manifests_do_not_get_the_mounts_of_the_compose_file(tmp_path):
    write(tmp_path, {"compose.yaml": MOUNTED, "app.py": ""})
    compose = load(Options(project_name="p"), tmp_path, {}, print)
    found = rules_of(Builds(compose.services).to_project(compose, tmp_path), print)
    assert "app.py" in files_of(found[-1], tmp_path)


class Refuser(Recorder):
    def deploy(self, overlays, rebuilt, held):
        self.calls.append("deploy")
        raise CtlError("the target refuses")


@pytest.mark.parametrize(("edits", "reports"), [([], 1), ([{"src/b": ""}], 2)])
def test_a_failed_deployment_is_reported_again_after_an_edit_but_not_after_a_build(
    tmp_path, monkeypatch, capsys, edits, reports
):
    write(tmp_path, {"compose.yaml": SYNC, "Dockerfile": "", "src/a": ""})
    target = Refuser(tmp_path, [{}, {}, *edits])
    poll = target.poll

    def rebuild_once(overlays):
        if target.calls == ["build", "deploy"]:
            target.calls.append("request")
            target.loop.rebuild(["web"])
        poll(overlays)

    target.poll = rebuild_once
    assert target.run(monkeypatch)[:5] == ["build", "deploy", "request", "build", "deploy"]
    assert "".join(capsys.readouterr()).count("the target refuses") == reports


def test_initial_sync_files_outlast_a_build(tmp_path: Path, monkeypatch):
    text = SYNC.replace("target:", "initial_sync: true, target:")
    write(tmp_path, {"compose.yaml": text, "Dockerfile": "", "src/a": ""})
    assert Recorder(tmp_path, [{"Dockerfile": "new"}]).run(monkeypatch) == ["build", "deploy ['/app/a']"] * 2


class OwnRecorder(Recorder):
    """Records which images are built, for a loop with an owner."""

    def find(self, name):
        return None

    def pin(self, draft):
        return Image("id", "", draft)

    def build(self, context, project, names):
        self.calls.append(f"build {names[0]}")

    def deploy(self, overlays, rebuilt, held):
        pass

    def sync(self, name, overlays, restart, hooks):
        self.calls.append(f"sync {name}")


SAME_RULE = "develop: {watch: [{path: src, action: sync, target: /app}]}"


@pytest.mark.parametrize(
    ("worker", "edits", "expected"),
    [
        ("build: worker", ["src/a"], "build web, build worker"),
        ("build: worker, volumes: ['./src:/app']", ["src/a"], "sync web"),
        (
            f"build: worker, {SAME_RULE}",
            ["src/a", "worker/Dockerfile"],
            "sync web, sync worker, build web, build worker",
        ),
        ("image: p-web", ["src/a"], "sync web, warning"),
        (f"image: p-web, {SAME_RULE}", ["src/a"], "sync web, sync worker"),
    ],
)
def test_a_synced_file_reaches_every_service_that_gets_it_through_the_image(
    tmp_path, monkeypatch, capsys, worker, edits, expected
):
    warn.cache_clear()
    text = SYNC.removesuffix("}") + f", worker: {{{worker}}}}}"
    write(tmp_path, {"compose.yaml": text, "Dockerfile": "", "worker/Dockerfile": "FROM p-web", "src/a": ""})
    calls = OwnRecorder(tmp_path, [{name: "FROM p-web\n"} for name in edits]).run(monkeypatch, "owner")
    calls += ["warning"] * ("worker runs the image of web, but keeps the old files" in capsys.readouterr().err)
    assert ", ".join(calls[2 if "build:" in worker else 1 :]) == expected


@pytest.mark.parametrize("has_own_rule", [False, True], ids=["pattern", "skaffold"])
def test_a_sync_creates_only_the_directories_that_the_container_lacks(tmp_path, has_own_rule):
    (tmp_path / "old").mkdir()
    index = Index(Rule("web", "sync", tmp_path, "/app", include=("**/*.py",)))
    write(tmp_path, {"old/new/deep/a.py": ""})
    [change] = index.update(tmp_path)
    assert change.new_parents == 2
    if has_own_rule:
        change = change._replace(rule=Rule("web", "sync", change.path, "/app/old/new/deep/a.py"))
    overlay = Overlay()
    overlay.add(change)
    files = Mock(probe=lambda paths: {path: Found.NOTHING if "new" in path else Found.DIRECTORY for path in paths})
    _, sources = plan_sync(overlay.entries, files, ())
    assert sources == {f"/app/{name}": tmp_path / name for name in ("old/new", "old/new/deep", "old/new/deep/a.py")}


@pytest.mark.parametrize("directory", ["", "/", "/data", "/data/logs", "/proc/1"])
def test_a_sync_neither_writes_nor_deletes_through_a_link_that_leaves_the_container(tmp_path, capsys, directory):
    warn.cache_clear()
    write(tmp_path, {"logs/old": ""})
    index = Index(Rule("web", "sync", tmp_path, "/app"))
    (tmp_path / "logs/old").rename(tmp_path / "logs/new")
    overlay = Overlay()
    for change in index.update(tmp_path):
        overlay.add(change)
    files = Mock(probe=lambda paths: {"/app/logs": Found.LINK}, resolve_directory={"/app/logs": directory}.get)
    assert plan_sync(overlay.entries, files, ["/data"]) == ({}, {})
    assert "/app/logs is not synced" in capsys.readouterr().err
