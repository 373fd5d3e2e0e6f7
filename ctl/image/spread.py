"""Copies images to the nodes of a cluster that have missed them."""

from collections.abc import Sequence

from ctl.errors import CtlError, WordedErrors
from ctl.image.contract import images_at, pb
from knarr.spread import is_ours, spread


async def catch_up(endpoint: str, others: Sequence[str]) -> None:
    """Copy the named images of ``endpoint`` to ``others``, if they lack them or have another image of that name. Raises
    CtlError."""
    ours = await _named(endpoint)
    for other in others:
        theirs = await _named(other)
        if names := [name for name, image in ours.items() if theirs.get(name) not in (image, "")]:
            try:
                with WordedErrors(endpoint):
                    await spread(endpoint, [other], names)
            except OSError as err:
                raise CtlError(str(err)) from err


async def _named(endpoint: str) -> dict[str, str]:
    """The images' ids by name; without ids for another runtime than ours."""
    if not is_ours(endpoint):
        from knarr import containerd

        try:
            names = containerd.images(endpoint)
        except OSError as err:
            raise CtlError(f"cannot list the images of {endpoint}: {err}") from err
        return dict.fromkeys(
            [*names, *(name.removeprefix("docker.io/").removeprefix("library/") for name in names)], ""
        )
    with WordedErrors(endpoint):
        listed = (await images_at(endpoint).List(pb.ListRequest())).images
    return {name: image.id for image in listed if not image.artifact_type for name in image.repo_tags}
