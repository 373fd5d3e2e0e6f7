"""A project is refused before its first write if the cluster forbids the update of one of its claims."""

from contextlib import nullcontext
from unittest.mock import AsyncMock

import pytest
from support.dev_histories.projects import CLAIM

from knarr.control.api.codec import from_json
from knarr.control.client import errors
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.dev.targets.pods.objects.replacement import require_updatable
from knarr.ctl.lib.errors import CtlError


@pytest.mark.parametrize(("other", "is_refused"), [("Job", True), ("StorageClass", False), ("ResourceQuota", False)])
async def test_it_is_refused_unless_the_project_may_lift_the_restriction(other, is_refused):
    client = AsyncMock()
    client.patch.side_effect = errors.Forbidden("the class does not support resize")
    objects = Objects(client, "shop")
    metadata = {"name": "data", "namespace": "default"}
    claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": CLAIM}
    live = from_json(objects.with_label(claim, None))
    with pytest.raises(CtlError, match=r"(?s)resize.*--down --volumes") if is_refused else nullcontext():
        await require_updatable(objects, claim, live, {claim["kind"], other})
    assert client.patch.call_args.kwargs["dry_run"]
