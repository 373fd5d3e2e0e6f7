"""Finds the Dockerfile and the .dockerignore of a directory."""

from pathlib import Path

from knarr.cri_runtime.build.context.ignore import DOCKERIGNORE, Ignore
from knarr.ctl.lib.errors import CtlError
from knarr.storage.user_files import read_file

DOCKERFILE = "Dockerfile"


def find_dockerfile(context: Path, name: str | None) -> Path:
    """Return the Dockerfile's path. ``name`` may be relative to the working directory or to ``context``."""
    path = Path(name) if name else context / DOCKERFILE
    if name and not path.exists() and (context / name).exists():
        return context / name
    lowercase = path.with_name(DOCKERFILE.lower())
    return lowercase if path.name == DOCKERFILE and not path.exists() and lowercase.exists() else path


def read_dockerfile(context: Path, name: str | None) -> bytes:
    """Read the Dockerfile of a directory, or the file ``name``. Raises CtlError with a hint."""
    path = find_dockerfile(context, name)
    try:
        return read_file(path)
    except IsADirectoryError:
        raise CtlError(f"{path} is a directory; specify the Dockerfile in it with -f") from None
    except OSError as err:
        hint = "; is this the right directory? -f specifies another file" if not name else ""
        raise CtlError(f"cannot read the Dockerfile {path}: {err.strerror}{hint}") from None


def read_ignore(context: Path, dockerfile: str | None) -> Ignore:
    """Read the rules in ``<Dockerfile>.dockerignore`` or else ``.dockerignore``. Raises CtlError, BuildError."""
    dockerfile_path = find_dockerfile(context, dockerfile)
    for path in (dockerfile_path.with_name(dockerfile_path.name + DOCKERIGNORE), context / DOCKERIGNORE):
        try:
            return Ignore.read(read_file(path), path)
        except FileNotFoundError, NotADirectoryError:
            continue
        except OSError as err:
            raise CtlError(f"{path}: {err}") from None
    return Ignore()
