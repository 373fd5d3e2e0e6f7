"""Matches the images of manifests with the Dockerfiles of a project, and finds their build contexts."""

import re
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from glob import glob
from os.path import relpath
from pathlib import Path
from typing import NamedTuple

from knarr.ctl.dev.project.discovery.candidates import format_commands, require_choice
from knarr.ctl.dev.project.discovery.files import project_files, words_of
from knarr.ctl.dev.project.questions import Flag, format_command, option_for
from knarr.ctl.lib.errors import fail
from knarr.ctl.projects.build.context import find_dockerfile
from knarr.ctl.projects.build.inputs import read_inputs
from knarr.ctl.projects.progress import warn

_DOCKERFILE = re.compile(r"(?:(.+)[._-])?(?:docker|container)file(?:[._-](?!.*(?:dockerignore|\.md)$)(.+))?", re.I)
_PACKAGING = re.compile(r"\.?docker|dockerfiles|build|package|packaging|deploy|deployments?|images?|containers?|k8s")
"""Directories that hold Dockerfiles rather than code."""
_UNRELATED = re.compile(r"tests?|e2e|examples?|samples?|docs?|contrib|hack")
_VARIANTS = ("", "dev", "development", "local", "prod", "production")
"""The suffixes of Dockerfiles that do not name an image, in the order of preference."""
_PUBLIC = re.compile(
    r"postgres(ql)?|mysql|mariadb|mongo(db)?|redis|valkey|memcached|rabbitmq|nats|kafka|zookeeper|elasticsearch|minio"
    "|nginx|traefik|haproxy|envoy|busybox|alpine|curl|kubectl|prometheus|grafana|adminer|mailhog|mailpit"
    "|phpmyadmin|pgadmin4|mongo-express|keycloak|caddy|flower|localstack"
)
"""Images that applications commonly run beside their own."""


class ImageSource(NamedTuple):
    """How an image is built, and why in that way."""

    context: Path
    dockerfile: Path
    reason: str


def repository(image: str) -> str:
    """An image's name without its tag and digest."""
    return re.sub(r":[^/]*$", "", image.partition("@")[0])


def base_name(image: str) -> str:
    """The last part of an image's repository."""
    return repository(image).rpartition("/")[2]


def is_public(image: str) -> bool:
    """Whether an image has a well-known name, such as postgres."""
    return bool(_PUBLIC.fullmatch(base_name(image)))


def image_flag(image: str, dockerfile: Path, root: Path) -> Flag:
    """The flag that builds an image from a Dockerfile."""
    return "--image", f"{repository(image) or image}={relpath(dockerfile, root)}"


def dev_name(image: str) -> str:
    """The name for a build of an image. Manifests may name one from a registry, which the build must not replace."""
    name = image.partition("@")[0]
    return f"{name}:dev" if name == repository(image) else f"{name}-dev"


def sources_of_flags(flags: Sequence[str], images: Sequence[str], root: Path) -> dict[str, ImageSource]:
    """The images that ``--image`` selects. Raises CtlError."""
    sources: dict[str, ImageSource] = {}
    for flag in flags:
        name, _, text = flag.partition("=")
        matching = [image for image in images if name in (image, repository(image), base_name(image))]
        if not matching:
            fail(f"--image {flag}: no container has that image; the manifests have {', '.join(images) or 'none'}")
        path = (root / text).resolve()
        context, dockerfile = (_context_of(path, root), path) if path.is_file() else (path, path / "Dockerfile")
        sources |= dict.fromkeys(matching, ImageSource(context, dockerfile, f"--image {flag} selects it"))
    return sources


def guess_sources(images: Mapping[str, Collection[str]], root: Path) -> dict[str, ImageSource]:
    """The Dockerfiles of ``images``, each of which has the names of its workloads. Raises CtlError if in doubt."""
    found = {
        image: (path, "the image is named after its directory")
        for image in images
        for directory in (root / base_name(image), root)
        if directory.name == base_name(image) and (path := find_dockerfile(directory, None)).is_file()
    }
    main = find_dockerfile(root, None)
    if not found and main.is_file() and len({*map(repository, images)}) == 1:
        return dict.fromkeys(images, ImageSource(root, main, "it is the only image of the manifests"))
    dockerfiles = [path for path in find_dockerfiles(root) if all(path != used for used, _ in found.values())]
    found |= _match_names({image: images[image] for image in images if image not in found}, dockerfiles, root)
    found = found or _match_only_dockerfile([*images], [main] if main.is_file() else dockerfiles, root)
    return {image: ImageSource(_context_of(path, root), path, reason) for image, (path, reason) in found.items()}


def match_by_name(images: Sequence[str], root: Path, known: Mapping[str, ImageSource]) -> dict[str, ImageSource]:
    """Those of ``images`` that are named after a Dockerfile which none of the ``known`` images uses."""
    used = {source.dockerfile for source in known.values()}
    dockerfiles = [path for path in find_dockerfiles(root) if path not in used] if images else []
    found = _match_names(dict.fromkeys(images, ()), dockerfiles, root)
    return {image: ImageSource(_context_of(path, root), path, reason) for image, (path, reason) in found.items()}


def find_dockerfiles(root: Path) -> list[Path]:
    """The project's Dockerfiles. Of Dockerfile and Dockerfile.dev in one directory, only the first is returned."""
    paths = [path for path in project_files(root) if _DOCKERFILE.fullmatch(path.name)]
    paths = [path for path in paths if not any(map(_UNRELATED.fullmatch, path.relative_to(root).parts[:1]))]
    # The last entry for a directory wins, so the preferred variant must come last.
    plain = {path.parent: path for variant in reversed(_VARIANTS) for path in paths if _affix(path) == variant}
    return [path for path in paths if _affix(path) not in _VARIANTS or plain[path.parent] == path]


def _affix(dockerfile: Path) -> str:
    match = _DOCKERFILE.fullmatch(dockerfile.name)
    return (match[1] or match[2] or "").lower() if match else ""


def _name_of(dockerfile: Path) -> str:
    """``api`` for api.dockerfile, Dockerfile.api, src/api/Dockerfile and api/docker/Dockerfile."""
    if _affix(dockerfile) not in _VARIANTS:
        return _affix(dockerfile)
    names = (parent.name for parent in dockerfile.parents)
    return next(name for name in names if name != "src" and not _PACKAGING.fullmatch(name))


def _letters(name: str) -> str:
    return "".join(words_of(name))


def _match_names(
    images: Mapping[str, Collection[str]], dockerfiles: Sequence[Path], root: Path
) -> dict[str, tuple[Path, str]]:
    """Equal names come first, so that shop/api does not lose its Dockerfile to shop/admin-api."""
    found: dict[str, tuple[Path, str]] = {}
    for image in images:
        paths = [path for path in dockerfiles if _letters(_name_of(path)) == _letters(base_name(image))]
        if path := _single(image, paths, root):
            found[image] = path, "the image has the name of the Dockerfile or of its directory"
    unused = [path for path in dockerfiles if all(path != used for used, _ in found.values())]
    similar = [
        (image, path, rest)
        for image in images
        for path in unused
        if image not in found and (rest := _rest_of_name(image, _name_of(path))) is not None
    ]
    # What several images have in common, as me/shop-api and me/shop-web do, is likely the project's name.
    shared = Counter(rest for _, rest in {(repository(image), rest) for image, _, rest in similar})
    for image in dict.fromkeys(image for image, _, _ in similar):
        # metrics-server is not built by server/Dockerfile, so a part of the name needs more evidence.
        matches = {
            path: len(rest)
            for other, path, rest in similar
            if other == image
            and (
                shared[rest] > 1
                or _letters(_name_of(path)) in map(_letters, images[image])
                or _letters(rest.rpartition("/")[2]) == _letters(root.name)
            )
        }
        if path := _single(image, [path for path in matches if matches[path] == min(matches.values())], root):
            found[image] = path, f"the name of the image contains {_name_of(path)}"
    return found


def _rest_of_name(image: str, name: str) -> str | None:
    """What remains of a repository that ends or begins with the words of ``name``: me/shop for me/shop-api."""
    pattern = "[._-]?".join(words_of(name))
    rest, count = re.subn(
        rf"[._-]{pattern}$|(?<![^/]){pattern}[._-](?=(service|svc|app|image)$)", "", repository(image)
    )
    return rest if count else None


def _single(image: str, paths: Sequence[Path], root: Path) -> Path | None:
    """A Dockerfile that is based on the image customizes it, but does not build it."""
    paths = [path for path in paths if repository(image) not in map(repository, read_inputs(path, {}).images)]
    if len(paths) > 1:
        commands = format_commands([_command(image, path, root) for path in paths])
        warn(f"{image} is not built, because several Dockerfiles have its name. Choose one:{commands}")
    return paths[0] if len(paths) == 1 else None


def _match_only_dockerfile(images: Sequence[str], paths: Sequence[Path], root: Path) -> dict[str, tuple[Path, str]]:
    own = [image for image in images if not is_public(image)]
    if len(paths) == 1 and len({*map(repository, own)}) == 1:
        is_main = _name_of(paths[0]) in (root.name, "app") or _letters(base_name(own[0])) == _letters(root.name)
        if (is_main or paths[0].parent == root) and _single(own[0], paths, root):
            return dict.fromkeys(own, (paths[0], "it is the only image that is not a well-known public one"))
    if (main := find_dockerfile(root, None)).is_file():
        problem = (
            f"which image does the Dockerfile build? Specify one with --image: {', '.join(images) or 'there is none'}"
        )
        flags = dict.fromkeys(image_flag(image, main, root) for image in own or images)
        if flags:
            require_choice(problem, [*map(option_for, flags)], "Which image does the Dockerfile build?")
        fail(problem)
    if paths and own:
        warn(
            f"no image is built, because none of {', '.join(own)} is named after a Dockerfile. Specify "
            f"--image NAME=PATH for each; the project has {', '.join(relpath(path, root) for path in paths)}"
        )
    else:
        warn(f"no image is built, because {root} has no Dockerfile: specify one with --image NAME=DIR")
    return {}


def _command(image: str, dockerfile: Path, root: Path) -> str:
    return format_command([image_flag(image, dockerfile, root)])


def _context_of(dockerfile: Path, root: Path) -> Path:
    """The nearest directory that has the most of what the Dockerfile copies."""
    directories = [parent for parent in dockerfile.parents if parent.is_relative_to(root)] or [dockerfile.parent]
    has_no_code = all(_DOCKERFILE.fullmatch(path.name) for path in dockerfile.parent.iterdir())
    name = _name_of(dockerfile)
    namesakes = [path for path in (root / name, root / "src" / name) if path.is_dir()]
    is_apart = _PACKAGING.fullmatch(dockerfile.parent.name) or (
        has_no_code and _PACKAGING.fullmatch(dockerfile.parent.parent.name)
    )
    if is_apart:  # "COPY . ." does not mean the Dockerfiles
        directories.sort(key=lambda path: any(map(_PACKAGING.fullmatch, Path(relpath(path, root)).parts)))
    sources = read_inputs(dockerfile, {}).sources
    return max(
        [*directories, *namesakes],
        key=lambda directory: sum(bool(glob(source, root_dir=directory)) for source in sources),  # noqa: PTH207
    )
