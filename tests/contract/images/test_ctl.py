"""``ctl image`` as users run it: a typical Docker session, and errors."""

import io
import json
import tarfile
from pathlib import Path
from typing import Any

import pytest

pytestmark = pytest.mark.root
APP = 'print("hello")\n'


@pytest.fixture
def kubia(tmp_path: Path) -> Path:
    """A build context."""
    directory = tmp_path / "kubia"
    (directory / "node_modules").mkdir(parents=True)
    (directory / "Dockerfile").write_text('FROM base\nADD app.py /app.py\nENTRYPOINT ["python3", "/app.py"]\n')
    (directory / "app.py").write_text(APP)
    (directory / "node_modules/big").write_text("big")
    (directory / ".dockerignore").write_text("node_modules\n")
    return directory


async def test_the_session_of_the_book(runtime: Any, registry: str, kubia: Path, tmp_path: Path) -> None:
    packed = await runtime.ctl("from-host", "sh", "--tag", "base")
    assert (packed.code, packed.out.splitlines()[-1]) == (0, "Successfully tagged base:latest")
    built = await runtime.ctl("build", "-t", "kubia", kubia)
    assert built.code == 0, built.err
    assert "Step 2/3 : ADD app.py /app.py\n" in built.out
    assert built.out.endswith("Successfully tagged kubia:latest\n")
    again = await runtime.ctl("build", "-q", "-t", "kubia", kubia)
    image_id = again.out.strip()
    assert image_id == runtime.subsystem.store.get("kubia").id
    listed = (await runtime.ctl("ls")).out.splitlines()
    assert listed[0].split() == ["REPOSITORY", "TAG", "IMAGE", "ID", "CREATED", "SIZE"]
    assert listed[1].split()[:3] == ["kubia", "latest", image_id[7:19]]
    assert (await runtime.ctl("ls", "-q", "kubia")).out == image_id[7:19] + "\n"
    history = (await runtime.ctl("history", "kubia")).out.splitlines()
    assert history[1].startswith(image_id[7:19])
    assert "ADD app.py /app.py" in history[2]
    name = f"{registry}/luksa/kubia:v1"
    assert (await runtime.ctl("tag", "kubia", name)).code == 0
    pushed = await runtime.ctl("push", name)
    assert pushed.out.startswith(f"The push refers to repository [{registry}/luksa/kubia]\n")
    assert "digest: sha256:" in pushed.out.splitlines()[-1]
    assert "Already exists" in (await runtime.ctl("push", name)).out
    removed = await runtime.ctl("rm", "kubia", name)
    assert removed.out.splitlines()[0] == "Untagged: kubia:latest"
    assert removed.out.splitlines()[-1] == f"Deleted: {image_id}"
    pulled = await runtime.ctl("pull", name)
    assert (pulled.code, pulled.out.splitlines()[-1]) == (0, name)
    (inspected,) = json.loads((await runtime.ctl("inspect", name)).out)
    assert (inspected["Id"], inspected["RepoTags"], inspected["Config"]["Entrypoint"]) == (
        image_id,
        [name],
        ["python3", "/app.py"],
    )
    assert (await runtime.ctl("save", "-o", tmp_path / "k.tar", name)).code == 0
    assert (await runtime.ctl("prune", "-a", "-f")).out.splitlines()[-1].startswith("Total reclaimed space: ")
    loaded = await runtime.ctl("load", stdin=(tmp_path / "k.tar").read_bytes())
    assert loaded.out == f"Loaded image: {name}\n"


async def test_ignored_files_are_not_sent(runtime: Any, kubia: Path) -> None:
    (kubia / "Dockerfile").write_text("FROM scratch\nCOPY . /\n")
    assert (await runtime.ctl("build", "-t", "x", kubia)).code == 0
    (lower,) = await runtime.subsystem.store.lower_dirs("x")
    assert sorted(p.name for p in lower.iterdir()) == [".dockerignore", "Dockerfile", "app.py"]


async def test_other_contexts(runtime: Any, kubia: Path, tmp_path: Path) -> None:
    text = b"FROM scratch\nLABEL a=b\n"
    assert (await runtime.ctl("build", "-t", "one", "-", stdin=text)).code == 0
    (kubia / "Other").write_text("FROM scratch\nARG X\nLABEL x=$X\nCOPY app.py /\n")
    result = await runtime.ctl(
        "build", "-t", "two", "-f", "Other", "--build-arg", "X=1", "--label", "l=m", ".", cwd=kubia
    )
    assert result.code == 0, result.err
    assert runtime.subsystem.store.get("two").config.labels == {"x": "1", "l": "m"}
    result = await runtime.ctl("build", "-t", "three", "-f", "-", kubia, stdin=b"FROM scratch\nCOPY app.py /three\n")
    assert result.code == 0, result.err
    with tarfile.open(tmp_path / "c.tar.gz", "w:gz") as tar:
        tar.add(kubia / "Other", "Dockerfile")
        tar.add(kubia / "app.py", "app.py")
    assert (await runtime.ctl("build", "-t", "four", tmp_path / "c.tar.gz")).code == 0
    assert (await runtime.ctl("build", "-t", "five", "-", stdin=(tmp_path / "c.tar.gz").read_bytes())).code == 0
    assert {n for i in runtime.subsystem.store.images() for n in i.repo_tags} >= {
        f"docker.io/library/{name}:latest" for name in ("one", "two", "three", "four", "five")
    }


async def test_additional_contexts(runtime: Any, kubia: Path, tmp_path: Path) -> None:
    (tmp_path / "more").mkdir()
    (tmp_path / "more/lib").write_text("more")
    text = b"FROM scratch AS two\nCOPY app.py /wrong\nFROM One\nCOPY --from=two app.py /two\n"
    (kubia / "app.py").write_text(APP)
    assert (await runtime.ctl("build", "-t", "second", "-f", "-", kubia, stdin=b"FROM scratch\nCOPY . /\n")).code == 0
    before = {image.id for image in runtime.subsystem.store.images()}
    flags = ["--build-context", f"one={tmp_path}/more", "--build-context", "two=docker-image://second"]
    result = await runtime.ctl("build", "-t", "all", "-f", "-", *flags, kubia, stdin=text)
    assert result.code == 0, result.err
    contents = {
        p.name: p.read_text() for lower in await runtime.subsystem.store.lower_dirs("all") for p in lower.iterdir()
    }
    assert contents == {"lib": "more", "two": APP}
    built = runtime.subsystem.store.get("all")
    assert {image.id for image in runtime.subsystem.store.images()} == before | {built.id}
    again = await runtime.ctl("build", "-q", "-f", "-", "--cache-to=type=inline", *flags, kubia, stdin=text)
    assert again.out.strip() == built.id
    result = await runtime.ctl("build", "--build-context", f"one={tmp_path}/none", kubia)
    assert (result.code, result.err) == (1, f"error: --build-context: there is no directory {tmp_path}/none\n")


@pytest.mark.parametrize(
    ("words", "says"),
    [
        (["build", "DIR/nosuch"], "there is no directory or archive"),
        (["build", "DIR/node_modules"], "cannot read the Dockerfile DIR/node_modules/Dockerfile: No such file"),
        (["build", "-f", "DIR/nosuch", "DIR"], "cannot read the Dockerfile DIR/nosuch"),
        (["build", "-t", "Bad", "DIR"], 'invalid image name "Bad": the repository must be lowercase'),
        (["build", "--shm-size", "much", "DIR"], 'invalid argument "much" for "--shm-size"'),
        (["from-host", "no-such-program", "-t", "x"], 'no program "no-such-program" in '),
        (["pull", "127.0.0.1:1/x"], "127.0.0.1:1/x:latest: registry 127.0.0.1:1 does not respond (connection refused)"),
        (["pull", "REGISTRY/x"], "REGISTRY/x:latest: not found in registry REGISTRY (MANIFEST_UNKNOWN"),
        (["push", "nosuch"], 'no image "nosuch" on this node; pull or build it first'),
        (["tag", "nosuch", "x"], 'no image "nosuch" on this node'),
        (["rm", "nosuch"], 'no image "nosuch" on this node'),
        (["history", "nosuch"], 'no image "nosuch" on this node'),
        (["inspect", "nosuch"], 'no image "nosuch" on this node'),
        (["save", "-o", "DIR/x", "nosuch"], 'no image "nosuch" on this node'),
        (["load", "-i", "DIR/app.py"], "this is not an image archive"),
        (["load", "-i", "DIR/nosuch"], "No such file"),
    ],
)
async def test_errors_get_a_message_and_exit_code_1(
    runtime: Any, registry: str, kubia: Path, words: list[str], says: str
) -> None:
    def fill(text: str) -> str:
        return text.replace("DIR", str(kubia)).replace("REGISTRY", registry)

    result = await runtime.ctl(*map(fill, words))
    assert result.code == 1
    assert result.err.startswith("error: ")
    assert fill(says) in result.err
    assert "Traceback" not in result.err
    assert runtime.subsystem.store.images() == []
    assert not (kubia / "x").exists()


async def test_a_missing_base_image_is_named_with_its_line(runtime: Any, kubia: Path) -> None:
    (kubia / "Dockerfile").write_text("FROM 127.0.0.1:1/base\n")
    result = await runtime.ctl("build", kubia)
    assert result.code == 1
    assert "Dockerfile:1: 127.0.0.1:1/base: no such local image, and 127.0.0.1:1/base:latest: registry" in result.err


async def test_an_unknown_instruction_is_named_with_its_line(runtime: Any, kubia: Path) -> None:
    (kubia / "Dockerfile").write_text("FROM scratch\n\nCOPPY app.py /\n")
    result = await runtime.ctl("build", "-t", "x", kubia)
    assert (result.code, result.err) == (1, "error: Dockerfile:3: unknown instruction COPPY; did you mean COPY?\n")


async def test_without_a_runtime_the_error_suggests_a_remedy(runtime: Any, short_dir: Path) -> None:
    runtime.endpoint = f"unix://{short_dir}/none.sock"
    result = await runtime.ctl("ls")
    assert result.code == 1
    assert f"cannot connect to a container runtime at {runtime.endpoint}" in result.err
    assert "ctl up" in result.err


async def test_a_build_is_exported(runtime: Any, kubia: Path, tmp_path: Path) -> None:
    (kubia / "Dockerfile").write_text("FROM scratch\nCOPY app.py /d/app.py\n")
    out = tmp_path / "out"
    result = await runtime.ctl(
        "build", "--explain", "-t", "x", kubia, "-o", out, "-o", f"type=tar,dest={tmp_path}/x.tar",
        "-o", f"type=oci,dest={tmp_path}/x.oci",
    )  # fmt: skip
    assert result.code == 0, result.err
    assert " ---> Cache miss: no step at this position was built before\n" in result.out
    assert (out / "d/app.py").read_text() == APP
    with tarfile.open(tmp_path / "x.tar") as tar:
        assert tar.getnames() == ["d", "d/app.py"]
    with tarfile.open(tmp_path / "x.oci") as tar:
        assert "oci-layout" in tar.getnames()
    piped = await runtime.ctl("build", "-t", "x", kubia, "-o", "-")
    with tarfile.open(fileobj=io.BytesIO(piped.raw)) as tar:
        assert tar.getnames() == ["d", "d/app.py"]
    assert "Using cache" in piped.err


async def test_lists_are_filtered_and_formatted_as_in_docker(runtime: Any, tmp_path: Path) -> None:
    async def build(name: str, *flags: str) -> str:
        ignored = ("--rm", "--cache-from", "here/one", "--provenance=false")
        result = await runtime.ctl("build", "-q", "-t", name, *ignored, *flags, tmp_path)
        return str(result.out.strip())

    (tmp_path / "Dockerfile").write_text("FROM scratch\nCOPY Dockerfile /\nENV A=1\n")
    old = await build("here/one:v1", "--label", "kind=old")
    new = await build("here/one:v1")
    await runtime.ctl("tag", "here/one:v1", "two")

    async def ls(*words: str) -> list[str]:
        result = await runtime.ctl("ls", "--format", "{{.Repository}}:{{.Tag}}", *words)
        assert result.code == 0, result.err
        return sorted(result.out.split())

    assert await ls() == ["<none>:<none>", "here/one:v1", "two:latest"]
    assert await ls("--filter", "dangling=true") == await ls("--filter", "label=kind=old") == ["<none>:<none>"]
    assert await ls("--filter", "reference=*/one") == await ls("here/*:v?") == ["here/one:v1"]
    assert await ls("--filter", "until=1h") == []
    wrong = await runtime.ctl("ls", "--filter", "color=red")
    assert wrong.code and "invalid filter 'color=red'" in wrong.err
    inspected = await runtime.ctl("inspect", "-f", "{{.Id}} {{index .Config.Env 1}}", "two")
    assert inspected.out == f"{new} A=1\n"
    history = await runtime.ctl("history", "--format", "{{.CreatedBy}}", "two")
    assert history.out.splitlines() == ["ENV A=1", "COPY Dockerfile / # buildkit"]
    assert (await runtime.ctl("history", "--human=false", "--format", "{{.Size}}", "two")).out.split()[1].isdecimal()
    assert "Total reclaimed space: 0B" in (await runtime.ctl("prune", "-f", "--filter", "label=none")).out
    assert f"deleted: {old}" in (await runtime.ctl("prune", "-f", "--filter", "label=kind")).out
    assert await ls() == ["here/one:v1", "two:latest"]
