"""Generate code and tables from the .proto files, at build time or manually: ``python protos/generate.py``.

The output is modules and type stubs next to each file, the tables of plain messages, fields.tsv and descriptions.tsv.
None of it is ever committed. setuptools calls :class:`BuildPy` (see ``[tool.setuptools.cmdclass]`` in pyproject.toml)
for wheels and for editable installs.
"""

import shutil
import sys
import tempfile
from pathlib import Path

from setuptools.command.build_py import build_py

ROOT = Path(__file__).resolve().parent.parent


def generate(root: Path = ROOT) -> None:
    """Run protoc on ``protos/*/*.proto`` under ``root``, then write the tables. Raises SystemExit on a bad file."""
    for path in root.glob("protos/*/*_pb2*.py*"):
        if not path.with_name(path.name.partition("_pb2")[0].removesuffix("_plain") + ".proto").exists():
            path.unlink()
    with tempfile.TemporaryDirectory() as scratch:
        descriptors = Path(scratch, "descriptors")
        _run_protoc(root, descriptors)
        sys.path.insert(0, str(ROOT))  # setuptools loads this file alone, before the package is installed.
        from protos import jsonform, plain, type_stubs

        jsonform.write(descriptors, root / "protos" / "fields.tsv")
        plain.write(descriptors, root)
        type_stubs.write(descriptors, root)


def _run_protoc(root: Path, descriptors: Path) -> None:
    """Generate the Python code, and the file ``descriptors`` with the descriptors and comments of all files."""
    import grpc_tools
    from grpc_tools import protoc

    files = sorted(str(path.relative_to(root)) for path in root.glob("protos/*/*.proto"))
    include = Path(grpc_tools.__file__).parent / "_proto"
    outputs = [f"--{kind}_out={root}" for kind in ("python", "pyi", "grpc_python")]
    outputs += [f"--descriptor_set_out={descriptors}", "--include_source_info"]
    status = protoc.main(["protoc", f"-I{root}", f"-I{include}", *outputs, *(str(root / file) for file in files)])
    if status:
        raise SystemExit(f"protoc failed with status {status}")


class BuildPy(build_py):  # type: ignore[misc]  # setuptools has no type information here
    """setuptools' build_py. It generates the code first, so that the package contains it like any other module.

    It also copies ``examples/`` into the package, for ``ctl example``.
    """

    def run(self) -> None:
        generate()
        shutil.rmtree(self.build_lib, ignore_errors=True)  # Otherwise stale modules of an earlier build are installed.
        super().run()
        if not self.editable_mode:
            caches = shutil.ignore_patterns("__pycache__", ".*_cache", ".venv")
            shutil.copytree(ROOT / "examples", Path(self.build_lib, "ctl", "examples"), ignore=caches)


if __name__ == "__main__":
    generate()
