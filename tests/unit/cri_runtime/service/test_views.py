"""A container as clients of CRI see it."""

import pytest

from knarr.cri_runtime.service.views import with_full_name
from knarr.protos.cri.runtime_pb2 import ImageSpec

ID = "sha256:" + "5" * 64


@pytest.mark.parametrize(
    ("image", "called", "shown"),
    [
        (ID, "busybox", "docker.io/library/busybox:latest"),
        (ID, "registry.k8s.io/pause:3.10", "registry.k8s.io/pause:3.10"),
        (ID, "", ID),
        ("quay.io/a/b:1", "", "quay.io/a/b:1"),
    ],
)
def test_an_image_has_the_name_that_the_user_knows(image: str, called: str, shown: str) -> None:
    view = with_full_name(ImageSpec(image=image, user_specified_image=called))
    assert (view.image, view.user_specified_image) == (shown, called)
