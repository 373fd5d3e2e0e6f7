"""Generate Python code and lookup tables from the .proto files. ``make protos`` runs this module.

It writes modules and type stubs next to each .proto file, and the tables that ``plain.py`` and ``jsonform.py``
describe. The output is never committed, so tools/build_py.py runs the generator for wheels and editable installs.
"""

import re
import tempfile
from pathlib import Path

lazy import grpc_tools
lazy from grpc_tools import protoc

from knarr.protos import jsonform, plain, type_stubs

ROOT = Path(__file__).resolve().parent.parent


def generate(root: Path = ROOT) -> None:
    """Run protoc on ``protos/*/*.proto`` under ``root``, then write the tables. Raises SystemExit on a bad file."""
    # Remove the generated code of .proto files that no longer exist.
    for path in root.glob("protos/*/*_pb2*.py*"):
        if not path.with_name(path.name.partition("_pb2")[0].removesuffix("_plain") + ".proto").exists():
            path.unlink()
    with tempfile.TemporaryDirectory() as scratch:
        descriptors = Path(scratch, "descriptors")
        _run_protoc(root, descriptors)
        _import_through_knarr(root)
        jsonform.write(descriptors, root / "protos" / "fields.tsv")
        plain.write(descriptors, root)
        type_stubs.write(descriptors, root)


def _run_protoc(root: Path, descriptors: Path) -> None:
    """Run protoc to generate the Python code, and save its descriptor set, with comments, as ``descriptors``."""
    files = sorted(str(path.relative_to(root)) for path in root.glob("protos/*/*.proto"))
    include = Path(grpc_tools.__file__).parent / "_proto"
    outputs = [f"--{kind}_out={root}" for kind in ("python", "pyi", "grpc_python")]
    outputs += [f"--descriptor_set_out={descriptors}", "--include_source_info"]
    status = protoc.main(["protoc", f"-I{root}", f"-I{include}", *outputs, *(str(root / file) for file in files)])
    if status:
        raise SystemExit(f"protoc failed with status {status}")


def _import_through_knarr(root: Path) -> None:
    """Rewrite the generated modules to import from ``knarr.protos`` instead of ``protos``.

    protoc derives module names from the paths of the .proto files. Those paths have been released and cannot change.
    """
    for path in root.glob("protos/*/*_pb2*.py*"):
        code = path.read_text("utf-8")
        code = re.sub(r"^from protos\.", "from knarr.protos.", code, flags=re.MULTILINE)
        code = code.replace("(DESCRIPTOR, 'protos.", "(DESCRIPTOR, 'knarr.protos.")  # the classes' __module__
        path.write_text(code, "utf-8")


if __name__ == "__main__":
    generate()
