"""``ctl image login``: a stock registry with authentication accepts it, and skopeo reads the stored credentials."""

import asyncio
import json
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from knarr.ctl.client.images.client import images_at
from knarr.ctl.client.images.client import pb as contract
from knarr.protos.knarr import images_pb2 as pb
from knarr.rpc.blocking_client import run_blocking

pytestmark = pytest.mark.root
Call = Callable[..., Awaitable[Any]]


async def test_a_login_serves_push_pull_and_build_until_the_logout(
    runtime: Any, guarded: str, build: Call, tool: Call, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    home = tmp_path / "home"
    for name, value in (("HOME", home), ("XDG_RUNTIME_DIR", home / "run"), ("DOCKER_CONFIG", home / ".docker")):
        monkeypatch.setenv(name, str(value))
    for name in ("XDG_CONFIG_HOME", "REGISTRY_AUTH_FILE", "SUDO_USER"):
        monkeypatch.delenv(name, raising=False)
    await build("x", "FROM scratch\nCOPY a /a\n", {"a": b"A"})
    refused = await runtime.ctl("push", "x", f"{guarded}/x")
    assert (refused.code, f"'ctl image login {guarded}'" in refused.err) == (1, True), refused.err

    wrong = await runtime.ctl("login", guarded, "-u", "me", "--password-stdin", stdin=b"wr0ng\n")
    assert (wrong.code, "rejected the credentials of user me" in wrong.err) == (1, True), wrong.err
    assert "wr0ng" not in wrong.out + wrong.err
    assert not (home / ".docker").exists()
    right = await runtime.ctl("login", f"https://{guarded}/v2/", "-u", "me", "--password-stdin", stdin=b"pass:word\r\n")
    assert (right.code, right.out) == (0, "Login Succeeded\n"), right.err
    assert "pass:word" not in right.err
    again = await runtime.ctl("login", guarded)
    assert (again.code, again.out) == (0, "Login Succeeded\n"), again.err

    assert (await runtime.ctl("push", "x", f"{guarded}/x")).code == 0
    await runtime.ctl("rm", "-f", "x", f"{guarded}/x")
    assert (await runtime.ctl("pull", f"{guarded}/x")).code == 0
    await runtime.images.Remove(pb.RemoveRequest(image=f"{guarded}/x", force=True))

    async def pull() -> None:
        """As 'ctl container run' does."""
        with images_at(runtime.endpoint) as images:
            async for _ in images.Pull(contract.PullRequest(image=f"{guarded}/x")):
                pass

    await asyncio.to_thread(run_blocking, pull())
    (tmp_path / "Dockerfile").write_text(f"FROM {guarded}/x\nLABEL a=b\n")
    built = await runtime.ctl("build", "--pull", "-f", tmp_path / "Dockerfile", home)
    assert built.code == 0, built.err
    file = home / ".docker/config.json"
    await tool("skopeo", "inspect", "--tls-verify=false", "--authfile", file, f"docker://{guarded}/x")

    logout = await runtime.ctl("logout", guarded)
    assert (logout.code, logout.out) == (0, f"Removing login credentials for {guarded}\n")
    assert json.loads(file.read_text()) == {"auths": {}}
    assert (await runtime.ctl("pull", f"{guarded}/x")).code == 1


@pytest.mark.parametrize(
    ("words", "says"),
    [
        (["-p", "secret", "-u", "me"], "use --password-stdin"),
        (["--password-stdin"], "needs --username"),
        (["-u", "me"], "no terminal"),
        (["-u", "me", "--password-stdin"], "no password on standard input"),
    ],
)
async def test_login_names_the_missing_input(
    runtime: Any, words: list[str], says: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    result = await runtime.ctl("login", "localhost:1", *words)
    assert (result.code, says in result.err) == (1, True), result.err
