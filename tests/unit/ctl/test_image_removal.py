"""The messages of ``ctl image rm``."""

import pytest

from knarr.cri_runtime.images.errors import ImageHasContainers, ImageInUse
from knarr.cri_runtime.service.image_errors import ERROR_KEY
from knarr.ctl.docker.image.tags import _format_removal_error
from knarr.rpc.blocking_client import CallFailed


@pytest.mark.parametrize(
    ("cls", "hint"), [(ImageHasContainers, "; 'ctl cri ps -a' lists the containers"), (ImageInUse, "")]
)
def test_only_an_image_that_a_container_uses_gets_a_hint(cls: type[Exception], hint: str) -> None:
    failure = CallFailed("FAILED_PRECONDITION", "any text", {ERROR_KEY: cls.__name__})
    assert _format_removal_error(failure) == f"error: any text{hint}"
