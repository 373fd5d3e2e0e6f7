"""The commands of the lessons and the tour print what their pages show, with and without root.

KNARR_RECORD=1 records their output again.
"""

import json
import os
import shutil
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from support import gateway_api
from support.manual_pages import Shell, check_page
from support.rootless_host import Computer

from knarr.ctl.client.context import KUBECONFIG_VARIABLE
from knarr.ctl.local.host.port_offset import free_offset, release_offset
from knarr.ctl.local.state.layout import Layout

pytestmark = pytest.mark.timeout(400)
LEARN = Path(__file__).resolve().parents[3] / "docs" / "learn"
LESSONS = sorted(LEARN.glob("[0-9]*.md"))
TOUR = LEARN.parent / "start" / "tour.md"
CLEANUP = ["ctl down --purge", "ctl lab down"]


def download_crds(directory: Path) -> None:
    """Stands in for the download that the canary lesson starts with."""
    (directory / "standard-install.yaml").write_text("\n".join(map(json.dumps, gateway_api.crds())))


def variables(state_dir: Path) -> list[str]:
    """The command prefix for root's shell, as after 'activate'."""
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    return ["env", f"PATH={path}", f"KNARR_STATE_DIR={state_dir}", f"{KUBECONFIG_VARIABLE}=no"]


@pytest.fixture(scope="module")
def shell() -> Iterator[Shell]:
    """Root's shell, in which ``ctl up`` gets ports that no other cluster has."""
    directory = Path(tempfile.mkdtemp(prefix="kl", dir="/tmp"))
    state_dir = directory / "s"
    offset = free_offset(Layout(state_dir), range(3000, 20000, 100))
    up = f'ctl() {{ [ "$1" = up ] && set -- "$@" --port-offset {offset}; command ctl "$@"; }}'
    download_crds(directory)
    instance = Shell(directory, state_dir, variables(state_dir), up)
    yield instance
    instance.run(CLEANUP)
    release_offset(offset)
    shutil.rmtree(directory)


@pytest.fixture(scope="module")
def rootless_shell() -> Iterator[Shell]:
    """The shell of an unprivileged user, with the default state directory and ports."""
    with Computer() as host:
        download_crds(host.home)
        instance = Shell(host.home, host.home / ".local/share/knarr", host.as_user)
        yield instance
        instance.run(CLEANUP)


@pytest.mark.parametrize("lesson", LESSONS, ids=lambda path: path.stem)
def test_a_lesson_does_what_it_shows(shell: Shell, lesson: Path) -> None:
    check_page(shell, lesson, records=bool(os.environ.get("KNARR_RECORD")))


@pytest.mark.long
@pytest.mark.parametrize("page", [*LESSONS, TOUR], ids=lambda path: path.stem)
def test_a_page_works_without_root(rootless_shell: Shell, page: Path) -> None:
    check_page(rootless_shell, page)


@pytest.mark.long
def test_the_tour_works_as_root(shell: Shell) -> None:
    check_page(shell, TOUR, records=bool(os.environ.get("KNARR_RECORD")))
