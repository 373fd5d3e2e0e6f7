"""BuildKit's protocol, with docker buildx as the client."""

import base64
import http.server
import io
import json
import os
import shutil
import subprocess
import tarfile
import threading
from collections.abc import Callable
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Any

import docker
import pytest
from support.builds import files
from support.waiting import until

PLUGINS = "/usr/libexec/docker/cli-plugins:/usr/lib/docker/cli-plugins:/usr/local/lib/docker/cli-plugins"
BUILDX = shutil.which(
    "docker-buildx", path=os.pathsep.join((os.environ.get("KNARR_TEST_PLUGINS", PLUGINS), os.environ["PATH"], PLUGINS))
)
pytestmark = [
    pytest.mark.skipif(BUILDX is None, reason="needs docker buildx; KNARR_TEST_PLUGINS names its directory"),
    pytest.mark.usefixtures("remove_added_images"),
]
Buildx = Callable[..., str]


@pytest.fixture
def context_dir(tmp_path: Path) -> Path:
    (tmp_path / "context").mkdir()
    return tmp_path / "context"


@pytest.fixture
def buildx(node: Any, client: docker.DockerClient, context_dir: Path) -> Buildx:
    """Write a Dockerfile to the directory, run buildx there, and return all its output."""
    assert client.api.post(f"{client.api.base_url}/grpc").status_code == 400  # without it, buildx would pull a builder

    def run(*words: str, dockerfile: str = "", code: int = 0, stdin: bytes = b"") -> str:
        if dockerfile:
            (context_dir / "Dockerfile").write_text(dockerfile)
        environment = {
            "DOCKER_HOST": node.host,
            "DOCKER_CONFIG": str(context_dir.parent / "docker"),
            "PATH": os.defpath,
        }
        result = subprocess.run(
            [BUILDX, *words], cwd=context_dir, env=environment, input=stdin, capture_output=True, timeout=120
        )
        output = (result.stdout + result.stderr).decode(errors="replace")
        assert result.returncode == code, output
        return output

    return run


def test_the_builder_is_listed_with_its_platform(buildx: Buildx) -> None:
    assert "running" in buildx("ls")
    assert "linux/" in buildx("inspect")


def test_buildx_and_the_classic_builder_build_the_same_image(
    buildx: Buildx, client: docker.DockerClient, context_dir: Path
) -> None:
    (context_dir / "sub/empty").mkdir(parents=True)
    for name, size in {"big": 5 << 20, "sub/small": 7, "sub/nothing": 0, "sub/ü" + "x" * 120: 513, "a.log": 1}.items():
        (context_dir / name).write_bytes(os.urandom(size))
    (context_dir / "sub/small").chmod(0o4751)
    (context_dir / "link").symlink_to("sub/small")
    (context_dir / "second").hardlink_to(context_dir / "big")
    (context_dir / ".dockerignore").write_text("# logs\n/*.log\n" + "".join(f"nosuch/{n:040}\n" for n in range(400)))
    dockerfile = "# syntax=docker/dockerfile:1\nFROM busybox\nCOPY . /c\nENV A=1\nRUN echo in $(ls /c) | tee /list"
    output = buildx("build", "-t", "kit", "--build-arg=SOURCE_DATE_EPOCH=5", "--no-cache", ".", dockerfile=dockerfile)
    assert "[3/3] RUN echo in" in output
    assert " in Dockerfile big link second sub\n" in output
    assert "naming to docker.io/library/kit:latest" in output
    assert "no effect" not in output
    classic, _ = client.images.build(path=str(context_dir), buildargs={"SOURCE_DATE_EPOCH": "5"}, nocache=True)
    assert classic.id == client.images.get("kit").id


def test_only_the_named_stages_are_rebuilt(buildx: Buildx, context_dir: Path) -> None:
    dockerfile = "FROM busybox AS a\nRUN echo ran $((1+1))\nFROM a AS b\nRUN echo ran $((1+2))"
    buildx("build", ".", dockerfile=dockerfile)
    output = buildx("build", "--no-cache-filter=b", "--iidfile=id", ".")
    assert ("CACHED" in output, "ran 2" in output, "ran 3" in output) == (True, False, True)
    assert f"writing image {(context_dir / 'id').read_text()}" in output


def test_the_gateway_is_the_hosts_address(buildx: Buildx) -> None:
    check = "grep $(ip route | awk '/default/ {print $3}').machine /etc/hosts"
    buildx("build", "--no-cache", "--add-host=machine:host-gateway", ".", dockerfile=f"FROM busybox\nRUN {check}")


def test_a_failure_shows_its_step_and_its_line(buildx: Buildx) -> None:
    output = buildx("build", ".", dockerfile="FROM busybox\nRUN echo why; exit 3", code=1)
    assert " > [2/2] RUN echo why; exit 3:\n" in output
    assert "2 | >>> RUN echo why; exit 3" in output
    assert 'process "/bin/sh -c echo why; exit 3" did not complete successfully: exit code: 3' in output


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["-f", "nosuch"], "failed to read dockerfile: open nosuch"),
        (["--build-arg=BUILDKIT_SYNTAX=other/frontend"], 'cannot run the frontend "other/frontend"'),
    ],
)
def test_unsupported_builds_are_rejected_with_a_clear_message(buildx: Buildx, words: list[str], message: str) -> None:
    assert message in buildx("build", *words, ".", dockerfile="FROM busybox", code=1)


def test_commands_get_the_secrets_that_the_client_has(buildx: Buildx, context_dir: Path) -> None:
    (context_dir.parent / "key").write_text("hunter2")
    mounts = "--mount=type=secret,id=$NAME,required --mount=type=secret,id=absent"
    dockerfile = f"FROM busybox\nARG NAME=key\nRUN {mounts} echo has $(cat /run/secrets/*)"
    assert 'the secret "key" is required' in buildx("build", "--no-cache", ".", dockerfile=dockerfile, code=1)
    assert " has hunter2\n" in buildx("build", "--no-cache", "--secret=id=key,src=../key", ".")


@pytest.mark.needs("ssh-add")
def test_commands_reach_the_clients_ssh_agent(buildx: Buildx, context_dir: Path, node: Any) -> None:
    key = context_dir.parent / "key"
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key], check=True)
    node.ctl("image", "from-host", "ssh-add", "--tag", "ssh")
    dockerfile = "FROM ssh\nRUN --mount=type=ssh,id=mine,required --mount=type=ssh ssh-add -L && ssh-add -l"
    output = buildx("build", "--no-cache", f"--ssh=mine={key}", ".", dockerfile=dockerfile)
    assert key.with_suffix(".pub").read_text().split()[1] in output


def test_a_directory_an_archive_and_an_image_are_written(
    buildx: Buildx, client: docker.DockerClient, context_dir: Path
) -> None:
    script = "mkdir -p /o/d; cd /o; seq 200000 >d/big; ln d/big hard; ln -s d/big soft; touch d.x; chmod 750 d.x"
    before = client.api.images(quiet=True)
    outputs = ("-o", "../out", "-o", "type=tar,dest=../out.tar", "-o", "type=oci,dest=../oci.tar")
    buildx("build", *outputs, ".", dockerfile=f"FROM busybox\nRUN {script}\nFROM scratch\nCOPY --from=0 /o /")
    out = context_dir.parent / "out"
    assert (out / "soft").readlink() == Path("d/big")
    assert (out / "hard").read_text().split() == [str(n) for n in range(1, 200_001)]
    assert (out / "d.x").stat().st_mode & 0o777 == 0o750
    with tarfile.open(context_dir.parent / "out.tar") as files, tarfile.open(context_dir.parent / "oci.tar") as image:
        assert sorted(files.getnames()) == ["d", "d.x", "d/big", "hard", "soft"]
        assert "index.json" in image.getnames()
    assert client.api.images(quiet=True) == before


def listed_in(archive: Path) -> tuple[dict[str, Any], list[str]]:
    """Return the only entry of an archive's index.json, and the architectures of the images that skopeo copies."""
    copy = archive.with_suffix(".copy")
    subprocess.run(["skopeo", "copy", "--all", f"oci-archive:{archive}", f"dir:{copy}"], check=True)
    blobs = [path.read_bytes() for path in copy.iterdir()]
    with tarfile.open(archive) as tar:
        (entry,) = json.load(tar.extractfile("index.json"))["manifests"]
    return entry, sorted(json.loads(blob)["architecture"] for blob in blobs if b'"diff_ids"' in blob)


@pytest.mark.needs("skopeo")
@pytest.mark.parametrize("program", ["buildx", "ctl"])
@pytest.mark.parametrize(
    ("kind", "tags", "architectures"),
    [("oci", [], ["amd64", "arm64"]), ("oci", ["kit:1"], ["riscv64", "s390x"]), ("docker", ["kit:1"], ["arm64"])],
)
def test_an_archive_has_every_platform(buildx, node, client, context_dir, tmp_path, program, kind, tags, architectures):
    (context_dir / "Dockerfile").write_text("FROM scratch\nARG TARGETARCH\nCOPY Dockerfile /$TARGETARCH")
    archive = tmp_path / "built.tar"
    flags = [f"--output=type={kind},dest={archive}", f"--metadata-file={tmp_path}/metadata"]
    flags += [*(f"--tag={tag}" for tag in tags), *(f"--platform=linux/{name}" for name in architectures)]
    run = buildx if program == "buildx" else partial(node.ctl, "image")
    run("build", *flags, str(context_dir))
    entry, copied = listed_in(archive)
    assert copied == architectures
    assert entry["digest"] == json.loads((tmp_path / "metadata").read_text())["containerimage.digest"]
    assert entry.get("platform") == ({"os": "linux", "architecture": "arm64"} if len(architectures) == 1 else None)
    assert ("annotations" in entry) == bool(tags)
    assert {tag for image in client.images.list() for tag in image.tags} == {"busybox:latest", *tags}
    for tag in tags:
        client.images.remove(tag)
        client.api.prune_builds(all=True)
        client.images.load(archive.read_bytes())
        (tmp_path / "saved.tar").write_bytes(b"".join(client.api.get_image(tag)))
        assert listed_in(tmp_path / "saved.tar") == (entry, architectures)


def test_the_files_of_several_platforms_are_not_written_to_one_output(buildx, node, context_dir):
    words = ["build", "--platform=linux/amd64,linux/arm64", f"--output={context_dir}/out", str(context_dir)]
    assert "supports one platform" in buildx(*words, dockerfile="FROM scratch\nCOPY . /", code=1)
    with pytest.raises(AssertionError, match="supports one platform"):
        node.ctl("image", *words)


def test_an_image_of_hundreds_of_layers_can_be_run_mounted_and_copied_from(buildx, client):
    layers = {str(number): files.archive({f"layers/{number}": files.File()}) for number in range(259)}
    layers["programs"] = files.archive({}, b"".join(client.containers.create("busybox", "true").export()))
    rootfs = {"type": "layers", "diff_ids": [f"sha256:{sha256(layer).hexdigest()}" for layer in layers.values()]}
    manifest = [{"Config": "config", "RepoTags": ["tall:1"], "Layers": [*layers]}]
    members = {"config": json.dumps({"rootfs": rootfs}).encode(), "manifest.json": json.dumps(manifest).encode()}
    client.images.load(files.archive({name: files.File(data) for name, data in (layers | members).items()}))
    assert len(client.containers.run("tall:1", "ls /layers", name="tall").split()) == 259
    for chunks in (client.api.export("tall"), client.api.get_archive("tall", "/layers")[0]):
        with tarfile.open(fileobj=io.BytesIO(b"".join(chunks))) as tar:
            assert {"layers/0", "layers/258"} <= {*tar.getnames()}
    buildx("build", ".", dockerfile="FROM busybox\nRUN --mount=from=tall:1,target=/m ls /m/layers/0 /m/layers/258")


def test_the_context_may_be_an_archive_on_stdin_or_at_a_url(buildx: Buildx, context_dir: Path) -> None:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:gz") as tar:
        for name, content in {"./Dockerfile": b"FROM busybox\nCOPY a /\nRUN cat /a", "./a": b"from stdin\n"}.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))
    assert "from stdin" in buildx("build", "--no-cache", "-", stdin=packed.getvalue())
    (context_dir / "context.tgz").write_bytes(packed.getvalue())
    (context_dir / "other").write_text("FROM busybox\nRUN echo other $((1+1))")
    handler = partial(http.server.SimpleHTTPRequestHandler, directory=context_dir)
    with http.server.HTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            url = f"http://127.0.0.1:{server.server_port}"
            assert "from stdin" in buildx("build", "--no-cache", f"{url}/context.tgz")
            assert "other 2" in buildx("build", "--no-cache", "-f", f"{url}/other", ".")
        finally:
            server.shutdown()


def test_options_without_an_effect_are_shown_as_warnings(buildx: Buildx) -> None:
    flags = ("--ulimit=nofile=99", "--cache-from=a/b", "--cache-to=type=s3,bucket=a", "-otype=image,compression=zstd")
    output = buildx("build", *flags, ".", dockerfile="# check=error=true\nFROM busybox")
    for name in ("--ulimit", "--cache-from", "--cache-to", "the attribute compression", "the check directive"):
        assert f"WARN: {name}" in output
    assert "regular" not in buildx("du", "--verbose", "--filter=type=exec.cachemount")


def test_a_policy_is_not_ignored(buildx: Buildx, context_dir: Path) -> None:
    if "--policy" not in buildx("build", "--help"):
        pytest.skip("this buildx has no policies")
    (context_dir / "Dockerfile.rego").write_text('package docker\ndecision := {"allow": false}\n')
    assert "cannot enforce source policies" in buildx("build", ".", dockerfile="FROM busybox", code=1)


def test_bake_builds_targets_on_targets_and_directories(
    buildx: Buildx, client: docker.DockerClient, context_dir: Path
) -> None:
    (context_dir / "more").mkdir()
    (context_dir / "more/a").write_text("a\n")
    (context_dir / "b").write_text("b\n")
    targets = {
        "base": {"dockerfile-inline": "FROM busybox\nCOPY b /\nENV C=c"},
        "top": {
            "dockerfile-inline": "FROM base\nCOPY --from=more a /\nRUN echo has $(cat /a /b) $C",
            "contexts": {"base": "target:base", "more": "more"},
            "tags": ["top"],
            "no-cache": True,
        },
    }
    (context_dir / "docker-bake.json").write_text(json.dumps({"target": targets}))
    assert " has a b c\n" in buildx("bake", "top")
    assert client.images.get("top")
    until(lambda: not client.api.images("build-context"))


def test_pushes_and_pulls_use_the_clients_login(
    buildx: Buildx, client: docker.DockerClient, context_dir: Path, registry: str
) -> None:
    name = f"{registry}/kit:1"
    buildx("build", "--push", "-t", name, ".", dockerfile="FROM busybox\nRUN echo pushed >/a", code=1)
    login = {"auths": {registry: {"auth": base64.b64encode(b"me:pass:word").decode()}}}
    (context_dir.parent / "docker/config.json").write_text(json.dumps(login))
    buildx("build", "--push", "-t", name, ".")
    client.api.remove_image(name, force=True)
    assert " pushed\n" in buildx("build", ".", dockerfile=f"FROM {name}\nRUN cat /a")
    buildx("build", "--pull", ".")
    messages = client.api.build(str(context_dir), pull=True, decode=True)
    assert "error" in list(messages)[-1]
    client.api.login("me", "pass:word", registry=registry)
    client.images.build(path=str(context_dir), pull=True)


def test_the_cache_is_listed_and_pruned(buildx: Buildx) -> None:
    buildx("build", "--no-cache", ".", dockerfile="FROM busybox\nRUN --mount=type=cache,target=/c touch /c/a")
    assert "exec.cachemount" in buildx("du", "--verbose")
    buildx("prune", "--force", "--filter=type=exec.cachemount")
    output = buildx("du", "--verbose")
    assert ("exec.cachemount" in output, "regular" in output) == (False, True)


def test_a_context_is_kept_until_it_is_pruned(buildx: Buildx, context_dir: Path) -> None:
    def is_sent(*words: str) -> bool:
        output = buildx("build", "--progress=plain", f"--output={context_dir.parent / 'out'}", *words, ".")
        return any("MB" in line for line in output.splitlines() if "transferring context" in line)

    (context_dir / "Dockerfile").write_text("FROM scratch\nCOPY . /")
    (context_dir / "big").write_bytes(os.urandom(2 << 20))
    (context_dir / "small").write_text("old")
    assert is_sent()
    (context_dir / "small").write_text("new")
    assert not is_sent()
    assert (context_dir.parent / "out/small").read_text() == "new"
    assert "source.local" in buildx("du", "--verbose")
    buildx("prune", "--force", "--filter=type=source.local")
    assert is_sent()
