"""Replicates images to the nodes of a cluster that do not have them yet."""

from collections.abc import Sequence
from pathlib import Path

from knarr.containers.image_names import familiar
from knarr.containers.image_replication import is_knarr_runtime, replicate_images
from knarr.ctl.client.images.client import images_at, pb
from knarr.ctl.lib.errors import CtlError, RpcErrorTranslator
lazy from knarr.containers import containerd


async def sync_images(endpoint: str, others: Sequence[str], pull_records: Path | None = None) -> None:
    """Copy tagged images from the runtime at ``endpoint`` to the other runtimes where they are missing or differ.

    ``pull_records`` is the directory in which the kubelet records images pulled with a pod's secret. Those images are
    skipped, because any pod could use a copy. Raises CtlError.
    """
    private = {f"sha256:{path.stem}" for path in pull_records.glob("*.private")} if pull_records else set()
    local = {name: image for name, image in (await ids_by_name(endpoint)).items() if image not in private}
    for other in others:
        remote = await ids_by_name(other)
        if names := [name for name, image in local.items() if remote.get(name) not in (image, "")]:
            try:
                with RpcErrorTranslator(endpoint):
                    await replicate_images(endpoint, [other], names)
            except OSError as err:
                raise CtlError(str(err)) from err


async def ids_by_name(endpoint: str) -> dict[str, str]:
    """Map the name of each image in a runtime to its ID. The IDs are empty strings for an external runtime."""
    if not is_knarr_runtime(endpoint):
        try:
            names = containerd.images(endpoint)
        except OSError as err:
            raise CtlError(f"cannot list the images of {endpoint}: {err}") from err
        return dict.fromkeys([*names, *map(familiar, names)], "")
    with RpcErrorTranslator(endpoint), images_at(endpoint) as client:
        images = (await client.List(pb.ListRequest())).images
    return {name: image.id for image in images if not image.artifact_type for name in image.repo_tags}
