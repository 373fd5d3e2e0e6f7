"""Parsing of ``RUN --mount``."""

import pytest

from knarr.cri_runtime.build.errors import DockerfileError
from knarr.cri_runtime.build.instructions import Run, read
from knarr.cri_runtime.build.mounts import RunMount, parse_mount, parse_mounts
from knarr.cri_runtime.build.parser import parse
from knarr.cri_runtime.build.plan import plan_build
from knarr.cri_runtime.build.state import RunCommand, StageState, apply, begin
from knarr.cri_runtime.images.oci.manifest import ImageConfig


@pytest.mark.parametrize(
    ("text", "mount"),
    [
        ("target=/x", RunMount("bind", "/x", readonly=True)),
        ("type=bind,src=/a,dst=/x,from=b,rw", RunMount("bind", "/x", "/a", "b")),
        ("type=bind,target=/x,ro=false", RunMount("bind", "/x")),
        ("type=cache,target=/x,id=i,sharing=locked", RunMount("cache", "/x", id="i", sharing="locked")),
        ("type=cache,target=/x,mode=0700,uid=1,gid=2", RunMount("cache", "/x", mode=0o700, uid=1, gid=2)),
        ("type=tmpfs,target=/x,size=64m", RunMount("tmpfs", "/x", size_bytes=64 << 20)),
        ("type=tmpfs,target=/x,size=1kb", RunMount("tmpfs", "/x", size_bytes=1 << 10)),
        ("type=secret,id=s", RunMount("secret", "/run/secrets/s", id="s", mode=0o400)),
        ("type=ssh", RunMount("ssh", "", id="default", mode=0o600)),
        ("type=ssh,id=i,target=/a,uid=1,required", RunMount("ssh", "/a", id="i", mode=0o600, uid=1, required=True)),
        ("type=secret,src=dir/s", RunMount("secret", "/run/secrets/s", "dir/s", id="dir/s", mode=0o400)),
        ("type=secret,target=/a/b", RunMount("secret", "/a/b", id="b", mode=0o400)),
        ("type=secret,id=s,env=E,required", RunMount("secret", "", id="s", mode=0o400, env="E", required=True)),
    ],
)
def test_mounts(text: str, mount: RunMount) -> None:
    assert parse_mount(text) == mount


@pytest.mark.parametrize(
    ("flag", "message"),
    [
        ("--mount=type=npipe", "bind, cache, tmpfs, secret, ssh, not npipe"),
        ("--mount=type=ssh,sharing=locked", "does not support sharing"),
        ("--mount=type=cache,target", "takes name=value pairs"),
        ("--mount=type=secret", "needs a target"),
        ("--mount=target=/x,size=1", "does not support size"),
        ("--mount=type=cache,target=/x,sharing=some", "sharing must be"),
        ("--mount=type=tmpfs,target=/x,size=many", "size must be bytes"),
        ("--mount=from=$STAGE", "does not support variables: define a stage with FROM .STAGE AS name"),
        ("--mount=type=cache,target=/x,mode=9", "mode must be a number"),
        ("--network=some", "--network=default, none, host, not some"),
        ("--security=insecure", "--security=insecure is refused: build commands have no more privileges"),
        ("--security=lax", "takes --security=sandbox, not lax"),
    ],
)
def test_an_invalid_flag_is_reported_with_its_line(flag: str, message: str) -> None:
    with pytest.raises(DockerfileError, match=f"^Dockerfile:2: RUN .*{message}"):
        plan_build(read(parse(f"FROM x\nRUN {flag} true".encode())), {})


def test_the_flags_of_a_run() -> None:
    (_, run) = read(parse(b"FROM x\nRUN --mount=target=/a --network=none --mount=type=tmpfs,target=/b true"))
    assert isinstance(run, Run)
    assert ([m.target for m in parse_mounts(run.mounts)], run.network, run.command) == (["/a", "/b"], "none", "true")


def test_each_ssh_mount_has_its_own_target() -> None:
    flags = "--mount=type=ssh --mount=type=ssh,id=b,target=/b --mount=type=ssh,id=c --security=sandbox"
    (_, run) = read(parse(f"FROM x\nRUN {flags} true".encode()))
    assert isinstance(run, Run)
    targets = [m.target for m in parse_mounts(run.mounts)]
    assert targets == ["/run/buildkit/ssh_agent.0", "/b", "/run/buildkit/ssh_agent.2"]


def test_any_value_may_be_a_variable() -> None:
    config = ImageConfig(env=("U=7", "D=/w"), working_dir="/src")
    flags = "--mount=type=$T,target=$D,uid=$U,mode=$M,sharing=$S --mount=from=other"
    (_, run) = read(parse(f"FROM x\nRUN {flags} true".encode()))
    _, action = apply(begin(StageState(config, {}, {}, variables={"T": "cache", "M": "0700", "S": "locked"})), run)
    assert isinstance(action, RunCommand)
    assert action.mounts == (
        RunMount("cache", "/w", sharing="locked", mode=0o700, uid=7),
        RunMount("bind", "/src", from_="other", readonly=True),
    )


def test_an_invalid_variable_value_is_reported_with_its_line() -> None:
    (_, run) = read(parse(b"FROM x\nRUN --mount=type=cache,target=/x,uid=$U true"))
    with pytest.raises(DockerfileError, match=r"^Dockerfile:2: .*uid must be a number, not many"):
        apply(StageState(ImageConfig(), {}, {}, variables={"U": "many"}), run)
