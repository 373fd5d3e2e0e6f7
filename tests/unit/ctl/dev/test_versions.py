"""The images that ``ctl dev`` builds for synced files."""

from unittest.mock import Mock

from knarr.ctl.dev.targets.pods import versions
from knarr.ctl.projects.compose.loader import Options, load
from knarr.ctl.projects.watch.images import draft_name


def test_an_image_with_synced_files_does_not_take_the_draft_name_of_a_running_build(tmp_path, monkeypatch):
    (tmp_path / "compose.yaml").write_text("{name: shop, services: {web: {build: .}}}")
    project = load(Options(), tmp_path, {}, print)
    monkeypatch.setattr(versions, "build_snapshot", Mock())
    overlay = Mock(entries={"/page": Mock()})
    loop = Mock()
    versions.Versions(None, loop, "shop-0123abcd").update(project, "web", overlay, is_synced=True)
    [pinned] = loop.images.pin.call_args.args
    assert pinned != draft_name(project.image_of("web"), "0123abcd")
