"""The behavior that commands over several objects have in common."""

from collections.abc import Callable
from typing import Any

import pytest
import yaml

from knarr.control.api import errors
from knarr.ctl.client.command import for_each
from knarr.ctl.kubectl.common.bulk_write import write_each
from knarr.ctl.lib.errors import CtlError, Failure, report


async def test_an_object_that_the_server_refuses_does_not_stop_the_rest(capsys: pytest.CaptureFixture[str]) -> None:
    created = []

    async def create(name: str) -> None:
        if name == "there":
            raise errors.AlreadyExists('namespaces "there" already exists')
        created.append(name)

    with pytest.raises(Failure) as failure:
        await for_each(["there", "new"], create)
    assert (failure.value.code, created) == (1, ["new"])
    assert capsys.readouterr().err == 'Error from server (AlreadyExists): namespaces "there" already exists\n'


async def test_an_unavailable_server_stops_the_loop() -> None:
    attempts = []

    async def create(name: str) -> None:
        attempts.append(name)
        raise errors.Unavailable("connection refused")

    with pytest.raises(errors.Unavailable):
        await for_each(["a", "b"], create)
    assert attempts == ["a"]


def test_simultaneous_failures_are_reported_together(capsys: pytest.CaptureFixture[str]) -> None:
    """As when several pods are waited for, or their logs followed."""
    unavailable = [errors.Unavailable("connection refused"), errors.Unavailable("connection refused")]
    failures = [CtlError("timed out waiting for pod/a"), CtlError("timed out waiting for pod/b"), *unavailable]
    assert report(ExceptionGroup("unhandled errors in a TaskGroup", failures)) == 1
    first, second, *server = capsys.readouterr().err.splitlines()
    assert (first, second) == ("error: timed out waiting for pod/a", "error: timed out waiting for pod/b")
    assert len([line for line in server if "connection refused" in line]) == 1


async def test_several_documents_are_one_list(
    manifest: Callable[[str], Any], capsys: pytest.CaptureFixture[str]
) -> None:
    """Without a separator between the documents, a YAML parser would see only the last one."""

    async def write(name: str) -> tuple[Any, str]:
        return manifest(f"apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: {name}}}"), "applied"

    await write_each(["a", "b"], write, "yaml", "none")
    document = yaml.safe_load(capsys.readouterr().out)
    assert [item["metadata"]["name"] for item in document["items"]] == ["a", "b"]
    await write_each(["a", "b"], write, "", "server")
    assert capsys.readouterr().out == "configmap/a applied (server dry run)\nconfigmap/b applied (server dry run)\n"
