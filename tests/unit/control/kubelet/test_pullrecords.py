"""Which pods may use an image that is on the node without a pull."""

import pytest

from knarr.control.kubelet.cri.pullrecords import PullRecords
from knarr.protos.cri import runtime_pb2 as cri

NAME = "registry.test/app:1"
ID = "sha256:" + "a" * 64
IMAGE = cri.Image(id=ID, repo_tags=[NAME, "mine:dev"], repo_digests=["registry.test/app@sha256:" + "b" * 64])
OWNER, OTHER = (cri.AuthConfig(username="me", password=password) for password in ("right", "wrong"))


@pytest.fixture
def records(tmp_path):
    return PullRecords(tmp_path / "records")


def test_any_pod_may_use_a_preloaded_image(records):
    assert records.allows(NAME, IMAGE, [])


@pytest.mark.parametrize("name", [NAME, IMAGE.repo_digests[0], ID, "a" * 12])
def test_a_private_image_needs_its_credentials_under_every_name(records, tmp_path, name):
    records.add(NAME, ID, OWNER)
    restarted = PullRecords(tmp_path / "records")
    assert [restarted.allows(name, IMAGE, auths) for auths in ([], [OTHER], [OTHER, OWNER])] == [False, False, True]
    assert all(b"right" not in path.read_bytes() for path in (tmp_path / "records").iterdir())


def test_a_locally_added_tag_needs_no_credentials(records):
    records.add(NAME, ID, OWNER)
    assert records.allows("mine:dev", IMAGE, [])


@pytest.mark.parametrize("order", [(OWNER, None), (None, OWNER)])
def test_an_anonymous_pull_makes_an_image_public(records, order):
    for auth in order:
        records.add(NAME, ID, auth)
    assert records.allows(NAME, IMAGE, [])


def test_an_interrupted_pull_restricts_what_it_may_have_pulled(records):
    records.begin(NAME)
    assert not records.allows(NAME, IMAGE, [])
    assert records.allows(NAME, cri.Image(id="sha256:c", repo_tags=[NAME]), [])  # built here
    records.end(NAME)
    assert records.allows(NAME, IMAGE, [])


def test_a_damaged_record_allows_nothing_until_the_next_pull(records, tmp_path):
    records.add(NAME, ID, OWNER)
    (tmp_path / "records" / f"{'a' * 64}.private").write_text("")
    assert not records.allows(NAME, IMAGE, [OWNER])
    records.add(NAME, ID, OWNER)
    assert records.allows(NAME, IMAGE, [OWNER])
