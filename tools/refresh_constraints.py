"""``make constraints``: pin everything that the Makefile installs to its newest version that pyproject.toml allows.

uv resolves the versions for all supported Pythons at once. The build has a file of its own, because it deliberately
uses older versions of grpcio-tools and protobuf than the tests do.
"""

import subprocess
import sys
import tomllib
from pathlib import Path

ROOT = Path(__file__).parents[1]
PYPROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
PROJECT = PYPROJECT["project"]
PIP = "pip>=25.3"
"""Older versions lack the flag --build-constraint."""
REQUIREMENTS = {
    "constraints.txt": [*PROJECT["dependencies"], *PROJECT["optional-dependencies"]["test"], PIP],
    "tools/build-constraints.txt": PYPROJECT["build-system"]["requires"],
}
HEADER = "# The Makefile installs these versions. To refresh this file, run: make constraints\n"


def resolve(requirements: list[str]) -> str:
    """Return a line such as ``click==8.1.0`` for each of these requirements and their dependencies."""
    oldest_python = PROJECT["requires-python"].removeprefix(">=")
    command = [sys.executable, "-m", "uv", "pip", "compile", "-", "--universal", f"--python-version={oldest_python}"]
    only_versions = ["--no-header", "--no-annotate", "--no-emit-index-url", "--no-emit-find-links", "--color=never"]
    result = subprocess.run([*command, *only_versions], input="\n".join(requirements), capture_output=True, text=True)
    if result.returncode:
        sys.exit(result.stderr)
    return result.stdout


def main() -> None:
    """Write both files, or neither if uv fails."""
    pins = {name: resolve(requirements) for name, requirements in REQUIREMENTS.items()}
    for name, text in pins.items():
        (ROOT / name).write_text(HEADER + text)
    print(f"Wrote {' and '.join(pins)}. Run make lint and make test before you commit them.")


if __name__ == "__main__":
    main()
