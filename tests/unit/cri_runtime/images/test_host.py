"""Images of the host's programs: the closure against ldd, and programs that start in it. Needs root for that."""

import asyncio
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from knarr.cri_runtime.images.errors import HostProgramError, InvalidReference
from knarr.cri_runtime.images.host.layout import Directory, HostFile, Layout, Link
from knarr.cri_runtime.images.host.libraries import Libraries
from knarr.cri_runtime.images.host.pack import from_host, plan_image
from knarr.cri_runtime.images.storage.image import Image
from knarr.cri_runtime.images.storage.store import ImageStore

pytestmark = pytest.mark.slow

BARE = {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}
MODULES = "import asyncio, ctypes, http.server, json, sqlite3, ssl, socket, sys, threading; print(sys.version_info[:2])"


def ldd(program: str) -> set[str]:
    """The libraries that ldd lists, links resolved."""
    output = subprocess.run(["ldd", program], capture_output=True, text=True, check=True).stdout
    words = [word for line in output.splitlines() for word in line.split() if word.startswith("/")]
    return {os.path.realpath(word) for word in words}


@pytest.mark.parametrize("program", ["sh", "ls", "bash", "tar", "openssl", "node", "git", "systemctl", sys.executable])
def test_the_library_closure_matches_ldd(program: str) -> None:
    location = shutil.which(program)
    if location is None or shutil.which("ldd") is None:
        pytest.skip(f"no {program} or no ldd on this host")
    closure = Libraries().closure([os.path.realpath(location)])
    assert {os.path.realpath(path) for path in closure.paths} - {os.path.realpath(location)} == ldd(
        os.path.realpath(location)
    )
    assert closure.missing == ()


def test_a_missing_library_is_named(tmp_path: Path) -> None:
    if shutil.which("cc") is None:
        pytest.skip("no C compiler")
    (tmp_path / "lib.c").write_text("int f(void){return 1;}")
    (tmp_path / "main.c").write_text("int f(void); int main(void){return f();}")
    link = f"-L{tmp_path} -lgone -Wl,-rpath,$ORIGIN/sub"
    subprocess.run(["cc", "-shared", "-o", tmp_path / "libgone.so", tmp_path / "lib.c"], check=True)
    subprocess.run(["cc", "-o", tmp_path / "prog", tmp_path / "main.c", *link.split()], check=True)
    (tmp_path / "sub").mkdir()
    (tmp_path / "libgone.so").rename(tmp_path / "sub/libgone.so")
    assert str(tmp_path / "sub/libgone.so") in Libraries().closure([str(tmp_path / "prog")]).paths
    (tmp_path / "sub/libgone.so").unlink()
    with pytest.raises(HostProgramError, match=r"prog needs the library libgone\.so, which is not on this host"):
        plan_image([str(tmp_path / "prog")])


def test_a_layout_includes_every_link_in_a_path(tmp_path: Path) -> None:
    (tmp_path / "real/bin").mkdir(parents=True)
    (tmp_path / "real/bin/prog-1").write_text("x")
    (tmp_path / "real/bin/prog").symlink_to("prog-1")
    (tmp_path / "door").symlink_to(tmp_path / "real")
    layout = Layout()
    assert layout.add(f"{tmp_path}/door/bin/prog") == f"{tmp_path}/real/bin/prog-1"
    assert layout.nodes[f"{tmp_path}/door"] == Link(f"{tmp_path}/real")
    assert layout.nodes[f"{tmp_path}/real/bin/prog"] == Link("prog-1")
    assert layout.nodes[f"{tmp_path}/real/bin/prog-1"] == HostFile(f"{tmp_path}/real/bin/prog-1")
    assert layout.nodes[f"{tmp_path}/real/bin"] == Directory()


def test_invalid_programs_are_reported() -> None:
    with pytest.raises(HostProgramError, match='no program "nosuch" in /usr/bin'):
        plan_image(["nosuch"], search="/usr/bin")
    with pytest.raises(HostProgramError, match="absolute"):
        plan_image(["./x"])
    with pytest.raises(HostProgramError, match="/nonexistent: No such file"):
        plan_image(["sh"], ["/nonexistent"])
    with pytest.raises(HostProgramError, match="specify a program"):
        plan_image([])


def test_a_scripts_interpreter_is_included(tmp_path: Path) -> None:
    script = tmp_path / "hello"
    script.write_text("#!/usr/bin/env sh\necho hello\n")
    script.chmod(0o755)
    nodes = plan_image([str(script)]).layout.nodes
    assert isinstance(nodes[os.path.realpath("/usr/bin/env")], HostFile)
    assert isinstance(nodes[os.path.realpath("/bin/sh")], HostFile)
    assert nodes["/usr/local/bin/hello"] == Link(str(script))


@pytest.mark.needs("busybox")
def test_busybox_includes_all_its_applets() -> None:
    nodes = plan_image(["busybox", "ls"]).layout.nodes
    directory = Path(str(shutil.which("busybox"))).resolve().parent
    assert nodes[f"{directory}/wget"] == nodes[f"{directory}/vi"] == Link("busybox")
    assert nodes[f"{directory}/ls"] != Link("busybox")  # it was requested, so it is the host's program


async def test_a_bad_tag_is_refused_before_the_work(store: ImageStore) -> None:
    with pytest.raises(InvalidReference):
        await from_host(store, ["sh"], "Bad Tag")


def run_bare(command: list[str]) -> subprocess.CompletedProcess[str]:
    """Run with an environment of just a PATH."""
    return subprocess.run(command, env=BARE, capture_output=True, text=True, executable=shutil.which(command[0]))


@pytest.mark.root
@pytest.mark.parametrize(
    "program", [pytest.param("python3", marks=pytest.mark.long), "/usr/bin/python3", sys.executable]
)
async def test_python_starts_in_its_image(store: ImageStore, program: str) -> None:
    if shutil.which(program) is None:
        pytest.skip(f"no {program} on this host")
    image = await from_host(store, [program], "python:host", search=os.environ["PATH"])
    (root,) = await store.lower_dirs(image.id)
    name = Path(program).name
    for command in ([name, "-c", MODULES], ["/bin/sh", "-c", f"{name} -V"]):
        result = await run_in_image(store, image, *command)
        assert result.returncode == 0, result.stderr
    assert image.config.cmd == (name,)
    assert not list(root.rglob("site-packages/*"))


@pytest.mark.root
async def test_the_same_host_gives_the_same_image(store: ImageStore, tmp_path: Path) -> None:
    one = await from_host(store, ["sh", "ls"], "one")
    two = await from_host(ImageStore(tmp_path / "other"), ["ls", "sh"], "two")
    assert one.layers == two.layers
    assert (await from_host(store, ["sh", "ls"], "three")).id == one.id


def test_a_python_image_has_the_libraries_that_manylinux_wheels_link_to() -> None:
    packed = {Path(path).name for path in plan_image([sys.executable]).layout.nodes}
    for name in ("libpthread.so.0", "libdl.so.2", "librt.so.1", "libutil.so.1", "libresolv.so.2", "libstdc++.so.6"):
        is_on_host = subprocess.run([sys.executable, "-Sc", f"import ctypes; ctypes.CDLL({name!r})"]).returncode == 0
        assert (name in packed) == is_on_host, name


def compile_object(output: Path, *flags: str) -> str:
    """Build a program, or a library if the name says so, that needs every library in ``flags``."""
    if shutil.which("cc") is None:
        pytest.skip("no C compiler")
    output.parent.mkdir(parents=True, exist_ok=True)
    kind = ["-shared"] if output.suffix == ".so" else []
    command = ["cc", *kind, "-o", str(output), "-xc", "-", "-Wl,--no-as-needed", *flags]
    subprocess.run(command, input="int main(void){return 0;}", text=True, check=True)
    return str(output)


def needs_by_origin(top: Path) -> dict[str, str]:
    """As in python-build-standalone."""
    compile_object(top / "lib/liba.so", "-Wl,-soname,$ORIGIN/../lib/liba.so")
    compile_object(top / "bin/prog", f"-L{top}/lib", "-la")
    return {}


def needs_by_variable(top: Path) -> dict[str, str]:
    """The variable also takes precedence over the RUNPATH."""
    compile_object(top / "lib/liba.so"), compile_object(top / "other/liba.so")
    compile_object(top / "bin/prog", f"-L{top}/lib", "-la", f"-Wl,--enable-new-dtags,-rpath,{top}/other")
    return {"LD_LIBRARY_PATH": f"{top}/unused:{top}/lib/"}


def needs_a_loaded_library(top: Path) -> dict[str, str]:
    """liba has no search path for libb, which the program has loaded."""
    compile_object(top / "lib/libb.so"), compile_object(top / "lib/liba.so", f"-L{top}/lib", "-lb")
    compile_object(top / "bin/prog", f"-L{top}/lib", "-la", "-lb", "-Wl,--enable-new-dtags,-rpath,${ORIGIN}/../lib")
    return {}


def needs_beside_a_link(top: Path) -> dict[str, str]:
    """The $ORIGIN of a library is the directory of its link. The search path leads through an empty directory."""
    compile_object(top / "lib/libb.so")
    compile_object(top / "store/liba.so", f"-L{top}/lib", "-lb", "-Wl,--enable-new-dtags,-rpath,$ORIGIN")
    (top / "lib/liba.so").symlink_to("../store/liba.so")
    (top / "empty").mkdir()
    search = f"-Wl,--enable-new-dtags,-rpath,{top}/empty/../lib,-rpath-link,{top}/lib"
    compile_object(top / "bin/prog", f"-L{top}/lib", "-la", search)
    return {}


@pytest.mark.root
@pytest.mark.parametrize("build", [needs_by_origin, needs_by_variable, needs_a_loaded_library, needs_beside_a_link])
async def test_a_program_that_starts_on_the_host_starts_in_its_image(
    store: ImageStore, tmp_path: Path, build: Callable[[Path], dict[str, str]]
) -> None:
    environment = build(tmp_path / "top")
    program = str(tmp_path / "top/bin/prog")
    check_on_host([program], environment)
    image = await from_host(store, [program], "prog", environment={**environment, "SSL_CERT_FILE": "/etc/passwd"})
    result = await run_in_image(store, image, "prog")
    assert result.returncode == 0, result.stderr
    assert image.config.env[1:] == ((f"LD_LIBRARY_PATH={tmp_path}/top/lib",) if environment else ())


def check_on_host(command: list[str], environment: dict[str, str]) -> None:
    subprocess.run(command, env=environment, check=True, capture_output=True)


async def run_in_image(store: ImageStore, image: Image, *command: str) -> subprocess.CompletedProcess[str]:
    """Run a command with the image's files and variables. The dynamic linker needs /proc for $ORIGIN."""
    (root,) = await store.lower_dirs(image.id)
    enter = [shutil.which("unshare"), "--mount-proc", f"--root={root}"]
    variables = dict(pair.split("=", 1) for pair in image.config.env)
    return await asyncio.to_thread(subprocess.run, [*enter, *command], env=variables, capture_output=True, text=True)


TRUSTED = """
import os, ssl
paths = ssl.get_default_verify_paths()
context = ssl.create_default_context()
for name in os.listdir(paths.capath) if paths.capath else ():
    if name.endswith(".0") and os.path.exists(f"{paths.capath}/{name}"):
        context.load_verify_locations(f"{paths.capath}/{name}")
print(sorted(certificate["serialNumber"] for certificate in context.get_ca_certs()))
"""


@pytest.mark.root
async def test_python_trusts_the_same_authorities_as_on_the_host(store: ImageStore) -> None:
    expected = run_bare([sys.executable, "-c", TRUSTED]).stdout
    if expected == "[]\n":
        pytest.skip("this Python trusts no CA")
    image = await from_host(store, [sys.executable], "python:host")
    assert (await run_in_image(store, image, *image.config.cmd, "-c", TRUSTED)).stdout == expected != ""


@pytest.mark.root
@pytest.mark.needs("openssl")
@pytest.mark.parametrize("variable", ["", "SSL_CERT_FILE", "SSL_CERT_DIR"])
async def test_openssl_trusts_the_same_authorities_as_for_the_caller(
    store: ImageStore, tmp_path: Path, variable: str
) -> None:
    own = tmp_path / "own"
    own.mkdir()
    create = "openssl req -x509 -newkey ed25519 -nodes -keyout ca.key -out ca.pem -subj /CN=own && openssl rehash ."
    check_on_host(["sh", "-c", f"cd {own} && {create}"], BARE)
    public = next(Path("/etc/ssl/certs").glob("*.0"))
    shutil.copy(own / "ca.pem" if variable else public, tmp_path / "subject.pem")
    environment = {variable: str(own / "ca.pem" if variable == "SSL_CERT_FILE" else own)} if variable else {}
    verify = [str(shutil.which("openssl")), "verify", "-no_check_time", str(tmp_path / "subject.pem")]
    check_on_host(verify, environment)
    image = await from_host(store, verify[:1], "openssl", verify[-1:], environment=environment)
    result = await run_in_image(store, image, *verify)
    assert result.returncode == 0, result.stderr
    (root,) = await store.lower_dirs(image.id)
    assert not list(root.rglob("*.key"))
