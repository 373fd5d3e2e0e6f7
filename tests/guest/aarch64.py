"""The parts of the aarch64 guest: Debian for arm64, the wheels of knarr's dependencies, and a copy of this checkout.

The host cannot run any of these programs. It therefore only unpacks the packages, and does the work of their
installation scripts itself. The guest has the host's version of Python, so the host can compile its modules.
"""

import hashlib
import shutil
import sys
import sysconfig
import tomllib
from pathlib import Path

from guest.parts import CACHE, LAYOUT, Parts, check_machine, run
from support.cache_lock import cache_lock

from knarr.installation.packages import PACKAGES as SUBPACKAGES

PROJECT = Path(__file__).parents[2]
PYTHON_PREFIX = "opt/python"
"""Where the guest has conda-forge's Python, because that of Debian is too old."""
PACKAGES = (
    *("linux-image-cloud-arm64", "kmod", "busybox-static", "base-files", "libc-bin", "util-linux", "dash", "bash"),
    *("coreutils", "grep", "procps", "curl", "libstdc++6"),
)
PLATFORMS = ("manylinux2014_aarch64", *(f"manylinux_2_{minor}_aarch64" for minor in range(17, 37)))
"""The tags of the wheels that run on Debian 12, which has glibc 2.36. pip does not infer older tags from newer ones."""
VENV = "opt/knarr"
BUSYBOX_32 = "opt/armhf/busybox"
"""A static program for 32-bit ARM."""
USER, UID, HOME = "dev", 4321, "/var/lib/dev"
"""The home is on the scratch disk, because the guest's root cannot hold containers."""

APT_CONF = """
APT::Architecture "arm64";
#clear APT::Architectures;
APT::Architectures {{ "arm64"; "armhf"; }};
APT::Sandbox::User "root";
Acquire::Languages "none";
Dir::State "{directory}";
Dir::State::status "/dev/null";
Dir::Cache "{directory}";
// The host's hooks would clean or refresh the host's own caches.
#clear APT::Update;
"""
FILES = {
    "etc/passwd": f"root:x:0:0::/root:/bin/sh\n{USER}:x:{UID}:{UID}::{HOME}:/bin/sh\n",
    "etc/group": f"root:x:0:\n{USER}:x:{UID}:\n",
    "etc/nsswitch.conf": "passwd: files\ngroup: files\nhosts: files dns\n",
    "etc/hosts": "127.0.0.1 localhost\n127.0.1.1 guest\n",
    "etc/resolv.conf": "",
    f"{VENV}/pyvenv.cfg": f"home = /{PYTHON_PREFIX}/bin\ninclude-system-site-packages = false\n",
}
CTL = f"#!/{VENV}/bin/python\nimport sys\nfrom knarr.ctl.main import main\nsys.exit(main())\n"


def prepare_aarch64(root: Path) -> Parts:
    """Return the parts of the guest. The packages are cached, and the rest is written to the new directory ``root``.

    Raises NoGuest.
    """
    check_machine(("qemu-system-aarch64", "depmod", "micromamba"))
    version = sysconfig.get_python_version()
    site = f"{VENV}/lib/python{version}/site-packages"
    dependencies = tomllib.loads((PROJECT / "pyproject.toml").read_text())["project"]["dependencies"]
    recipe = repr((LAYOUT, PACKAGES, PLATFORMS, site, dependencies))
    tree = CACHE / "aarch64" / hashlib.sha256(recipe.encode()).hexdigest()[:16]
    with cache_lock(tree.parent):
        if not tree.exists():
            shutil.rmtree(tree.parent, ignore_errors=True)
            unfinished = tree.with_name("new")
            _install_debian(unfinished, tree.with_name("apt"))
            conda = ("--platform=linux-aarch64", "--channel=conda-forge", f"--prefix={unfinished / PYTHON_PREFIX}")
            run("micromamba", "create", "-qy", "--always-copy", *conda, f"python={version}")
            _install_wheels(unfinished / site, version, dependencies)
            _compile(unfinished, f"{PYTHON_PREFIX}/lib/python{version}", site)
            unfinished.rename(tree)
    _install_knarr(root, site)
    for name, text in FILES.items():
        _write(root / name, text)
    return Parts(next(tree.glob("boot/vmlinuz-*")), tree, counts_instructions=True, architecture="aarch64", root=root)


def _install_debian(tree: Path, work: Path) -> None:
    """Unpack :data:`PACKAGES` and their dependencies. apt uses the host's sources, but keeps its state in ``work``."""
    for name in ("lists/partial", "archives/partial"):
        (work / name).mkdir(parents=True)
    (work / "apt.conf").write_text(APT_CONF.format(directory=work))
    apt = ("apt-get", "-qq", f"--config-file={work}/apt.conf")
    run(*apt, "update")
    run(*apt, "install", "--download-only", "--no-install-recommends", *PACKAGES)
    run(*apt, "download", "busybox-static:armhf", cwd=work)

    for name in ("bin", "sbin", "lib"):
        (tree / "usr" / name).mkdir(parents=True)
        (tree / name).symlink_to(f"usr/{name}")
    # "dpkg-deb --extract" would replace those links with directories.
    for package in work.glob("archives/*.deb"):
        unpack = 'dpkg-deb --fsys-tarfile "$1" | tar -x --keep-directory-symlink --exclude=./usr/share/{doc,man,locale}'
        run("bash", "-o", "pipefail", "-c", unpack, "bash", str(package), cwd=tree)
    run("depmod", "--basedir", str(tree), next(tree.glob("usr/lib/modules/*")).name)

    run("dpkg-deb", "--extract", str(next(work.glob("*_armhf.deb"))), str(work / "armhf"))
    (tree / BUSYBOX_32).parent.mkdir(parents=True)
    next(work.glob("armhf/**/bin/busybox")).rename(tree / BUSYBOX_32)
    shutil.rmtree(work)


def _install_wheels(site: Path, python_version: str, dependencies: list[str]) -> None:
    flags = [f"--target={site}", f"--python-version={python_version}", *(f"--platform={tag}" for tag in PLATFORMS)]
    run(sys.executable, "-m", "pip", "install", "--quiet", "--no-compile", "--only-binary=:all:", *flags, *dependencies)


def _install_knarr(root: Path, site: str) -> None:
    """Install a copy of the checkout in the virtual environment, as an editable install does."""
    source = f"{VENV}/source"
    for name in ("knarr", *SUBPACKAGES, "examples"):
        shutil.copytree(PROJECT / name, root / source / name, symlinks=True, ignore=shutil.ignore_patterns(".venv"))
    _compile(root, *(f"{source}/{name}" for name in ("knarr", *SUBPACKAGES)))
    _write(root / site / "knarr.pth", f"/{source}\n")
    _write(root / VENV / "bin/ctl", CTL)
    (root / VENV / "bin/ctl").chmod(0o755)
    (root / VENV / "bin/python").symlink_to(f"/{PYTHON_PREFIX}/bin/python3")
    (root / "usr/local/bin").mkdir(parents=True)
    (root / "usr/local/bin/python3").symlink_to(f"/{PYTHON_PREFIX}/bin/python3")
    (root / "usr/local/bin/ctl").symlink_to(f"/{VENV}/bin/ctl")


def _compile(root: Path, *directories: str) -> None:
    """Compile the modules on the host, where it takes seconds instead of minutes."""
    run(sys.executable, "-I", "-m", "compileall", "-q", *directories, cwd=root)


def _write(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
