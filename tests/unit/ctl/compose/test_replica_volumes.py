"""The volumes that an image declares, in a service that ``ctl dev`` runs as several pods."""

from types import SimpleNamespace

import pytest

from knarr.ctl.dev.targets.pods.compose.volumes import ServiceVolumes
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.compose.local import LocalConversion


def test_replicas_that_would_lose_the_data_of_such_a_volume_are_refused(project):
    def deploy(settings: str) -> None:
        loaded = project(f"services: {{a: {{image: a, {settings}}}}}")
        images = SimpleNamespace(find=lambda reference: {"config": {"Volumes": {"/data": {}}}})
        ServiceVolumes(images, keeps_id=False).add_to([*LocalConversion(loaded).objects.values()], loaded, {})

    deploy("scale: 1")
    deploy("scale: 2, tmpfs: /data")
    with pytest.raises(CtlError, match=r"the data in /data is lost.*--run-on engine"):
        deploy("scale: 2")
