"""Prepares wheels that a guest can install offline. They include bytecode, because the guest compiles slowly."""

import shutil
import subprocess
import sys
import tempfile
import zipfile
from pathlib import Path

from versions.__main__ import NO_SOURCE
from versions.downloads import PROJECT, WHEELS

PIP = (sys.executable, "-m", "pip", "--disable-pip-version-check", "--quiet")


def prepare_wheels(directory: Path, *others: str) -> Path:
    """Put this checkout's wheel, the packages ``others`` and all dependencies in ``directory``. Returns knarr's."""
    directory.mkdir(parents=True)
    with tempfile.TemporaryDirectory() as name:
        work = Path(name)
        source = shutil.copytree(PROJECT, work / "source", symlinks=True, ignore=NO_SOURCE)
        offline = ("--no-index", f"--find-links={WHEELS}")
        subprocess.run([*PIP, "wheel", *offline, f"--wheel-dir={work}", source, *others], check=True)
        for wheel in work.glob("*.whl"):
            _add_bytecode(wheel, directory / wheel.name)
    return next(directory.glob("knarr-*.whl"))


def _add_bytecode(wheel: Path, target: Path) -> None:
    unpacked = wheel.with_suffix("")
    shutil.unpack_archive(wheel, unpacked, "zip")
    # pip does not keep the modification times, by which Python normally recognizes outdated bytecode.
    subprocess.run(
        [sys.executable, "-m", "compileall", "-q", "--invalidation-mode=unchecked-hash", unpacked], check=True
    )
    with zipfile.ZipFile(wheel) as source, zipfile.ZipFile(target, "w") as archive:
        for entry in source.infolist():
            archive.writestr(entry, source.read(entry), zipfile.ZIP_STORED)
        for file in unpacked.rglob("*.pyc"):
            archive.write(file, file.relative_to(unpacked))
