"""``ctl dev`` starts the engine to look for a project only if the engine stores something."""

from pathlib import Path

import pytest

from knarr.ctl.client.context import Context
from knarr.ctl.dev.targets.existing import find_engine
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.origin import Origin


@pytest.mark.parametrize("kind", ["containers", "volumes", "networks"])
def test_empty_directories_do_not_start_the_engine(tmp_path: Path, kind: str) -> None:
    context = Context(state_dir=str(tmp_path), runtime_flag=f"unix://{tmp_path}/absent.sock")
    origin = Origin(tmp_path, "default")
    (tmp_path / kind).mkdir()  # as 'ctl up' does
    assert find_engine(context, origin) is None
    (tmp_path / kind / "one").mkdir()
    with pytest.raises(CtlError, match=r"absent\.sock"):
        find_engine(context, origin)
