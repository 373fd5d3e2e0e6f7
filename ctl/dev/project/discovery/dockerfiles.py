"""Matches the images of manifests with a project's Dockerfiles, and finds their build contexts."""

import re
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import product
from os.path import relpath
from pathlib import Path
from typing import NamedTuple, NoReturn

from knarr.containers.image_names import base_name, split_name
from knarr.ctl.dev.project.discovery.files import project_files, words_of
from knarr.ctl.dev.project.questions import Flag, format_options, option_for, require_choice
from knarr.ctl.lib.errors import fail
from knarr.ctl.lib.globs import glob
from knarr.ctl.projects.build.context import find_dockerfile
from knarr.ctl.projects.build.inputs import read_inputs
from knarr.ctl.projects.compose.model import Build
from knarr.ctl.projects.progress import warn

_DOCKERFILE = re.compile(r"(?:(.+)[._-])?(?:docker|container)file(?:[._-](?!.*(?:dockerignore|\.md)$)(.+))?", re.I)
_PACKAGING = re.compile(
    r"\.?docker|dockerfiles?|build|package|packaging|deploy|deployments?|images?|containers?|k8s",
    re.IGNORECASE,
)
"""Directories that hold Dockerfiles rather than code."""
_UNRELATED = re.compile(r"tests?|e2e|examples?|samples?|docs?|contrib|hack")
_VARIANTS = ("", "dev", "development", "local", "prod", "production")
"""Dockerfile suffixes that denote an environment, as in Dockerfile.dev, in order of preference."""
_PUBLIC = re.compile(
    r"postgres(ql)?|mysql|mariadb|mongo(db)?|redis|valkey|memcached|rabbitmq|nats|kafka|zookeeper"
    "|elasticsearch|minio|nginx|traefik|haproxy|envoy|busybox|alpine|curl|kubectl|prometheus"
    "|grafana|adminer|mailhog|mailpit|phpmyadmin|pgadmin4|mongo-express|keycloak|caddy|flower"
    "|localstack"
)
"""Matches the names of well-known third-party images, such as databases and proxies."""
_STAND_INS = ("nginx", "caddy", "busybox", "alpine")
"""Public images that generated charts and manifests often use as a placeholder for the application's image."""
_COMMON_WORDS = {"dockerfile", "containerfile", "docker", "src", "service", "svc", "app", "image"}


class ImageSource(NamedTuple):
    """An image's build context and Dockerfile, and the reason why they were chosen."""

    context: Path
    dockerfile: Path
    reason: str

    def build_section(self) -> Build:
        """Return the ``build`` section for a Compose service that is built from this Dockerfile and context."""
        return {"context": str(self.context), "dockerfile": relpath(self.dockerfile, self.context)}


class _PartialMatch(NamedTuple):
    """An image whose name contains a Dockerfile's name. ``rest`` is the remainder of the image name."""

    image: str
    dockerfile: Path
    rest: str


def repository(image: str) -> str:
    """An image's name without its tag and digest."""
    return split_name(image)[0]


def is_public(image: str) -> bool:
    """Whether an image has a well-known name, such as postgres."""
    return bool(_PUBLIC.fullmatch(base_name(image)))


def buildable(images: Collection[str]) -> list[str]:
    """Return the images that the project might build itself, excluding third-party images such as databases."""
    own = [image for image in images if not is_public(image)]
    return own or [image for image in images if base_name(image) in _STAND_INS]


def rank_pairs(images: Sequence[str], dockerfiles: Sequence[Path], root: Path) -> tuple[list[tuple[str, Path]], bool]:
    """Rank all (image, Dockerfile) pairs by the number of words that their names share.

    Return the sorted pairs, and whether the first pair is a clear winner.
    """

    def count_shared(pair: tuple[str, Path]) -> int:
        image, dockerfile = pair
        words = words_of(f"{name_of(dockerfile)} {relpath(dockerfile, root)}")
        return len(set(words) & set(words_of(base_name(image))) - _COMMON_WORDS)

    pairs = sorted(product(images, dockerfiles), key=count_shared, reverse=True)
    return pairs, len(pairs) < 2 or count_shared(pairs[0]) > count_shared(pairs[1])


def image_flag(image: str, dockerfile: Path, root: Path) -> Flag:
    """Return the ``--image`` flag that builds ``image`` from ``dockerfile``."""
    name = repository(image) if base_name(image) else image
    return "--image", f"{name}={relpath(dockerfile, root)}"


def dev_name(image: str) -> str:
    """Return the name for a local build of an image, such as ``api:dev`` or ``api:1.0-dev``.

    The separate tag keeps the build from overwriting an image that was pulled from a registry.
    """
    name = image.partition("@")[0]
    return f"{name}:dev" if name == repository(image) else f"{name}-dev"


def sources_of_flags(flags: Sequence[str], images: Sequence[str], root: Path) -> dict[str, ImageSource]:
    """Return the Dockerfile and context for each image that matches an ``--image`` flag. Raises CtlError."""
    sources: dict[str, ImageSource] = {}
    for flag in flags:
        name, _, location = flag.partition("=")
        matching = _select_images(images, name)
        if not matching:
            known = ", ".join(images) or "none"
            fail(f"--image {flag}: no container has that image; the manifests have {known}")
        path = (root / location).resolve()
        reason = f"--image {flag} selects it"
        source = _source(path, root, reason) if path.is_file() else ImageSource(path, path / "Dockerfile", reason)
        sources |= dict.fromkeys(matching, source)
    return sources


def guess_sources(images: Mapping[str, Collection[str]], root: Path) -> dict[str, ImageSource]:
    """Guess the Dockerfile and build context for each image. Raises CtlError if the user has to choose.

    ``images`` maps each image to the names of the workloads that run it.
    """
    found = _match_directories(images, root)
    main = find_dockerfile(root, None)
    if not found and main.is_file() and _have_one_repository(images):
        source = ImageSource(root, main, "it is the only image of the manifests")
        return dict.fromkeys(images, source)
    dockerfiles = _unused(find_dockerfiles(root), found)
    unmatched = {image: workloads for image, workloads in images.items() if image not in found}
    found |= _match_names(unmatched, dockerfiles, root)
    if not found:
        candidates = [main] if main.is_file() else dockerfiles
        found = _match_only_dockerfile(list(images), candidates, root)
    return found


def match_by_name(images: Sequence[str], root: Path, known: Mapping[str, ImageSource]) -> dict[str, ImageSource]:
    """Match images to Dockerfiles by name, skipping the Dockerfiles that ``known`` already uses."""
    if not images:
        return {}
    dockerfiles = _unused(find_dockerfiles(root), known)
    return _match_names(dict.fromkeys(images, ()), dockerfiles, root)


def find_dockerfiles(root: Path, may_be_unrelated: bool = False) -> list[Path]:
    """Return the project's Dockerfiles, keeping one variant per directory (Dockerfile over Dockerfile.dev).

    Dockerfiles for examples and tests are returned only if ``may_be_unrelated`` is set and no others exist.
    """
    found = [path for path in project_files(root) if _DOCKERFILE.fullmatch(path.name)]
    paths = [path for path in found if not _UNRELATED.fullmatch(path.relative_to(root).parts[0])]
    if not paths and may_be_unrelated:
        paths = found
    # The last entry for a directory wins, so the preferred variant must come last.
    preferred = {}
    for variant in reversed(_VARIANTS):
        for path in paths:
            if _affix(path) == variant:
                preferred[path.parent] = path
    return [path for path in paths if _names_image(path) or preferred[path.parent] == path]


def _select_images(images: Sequence[str], name: str) -> list[str]:
    """Return the images that match the name in an ``--image`` flag."""
    matching = [image for image in images if name in (image, repository(image), base_name(image))]
    own = [image for image in images if not is_public(image)]
    # If the only application image has no name, as in "/:1.0", any name must refer to it.
    if not matching and len(own) == 1 and not base_name(own[0]):
        return own
    return matching


def _have_one_repository(images: Iterable[str]) -> bool:
    return len({repository(image) for image in images}) == 1


def _unused(dockerfiles: Sequence[Path], found: Mapping[str, ImageSource]) -> list[Path]:
    used = {match.dockerfile for match in found.values()}
    return [path for path in dockerfiles if path not in used]


def _source(dockerfile: Path, root: Path, reason: str) -> ImageSource:
    return ImageSource(context_of(dockerfile, root), dockerfile, reason)


def _affix(dockerfile: Path) -> str:
    match = _DOCKERFILE.fullmatch(dockerfile.name)
    return (match[1] or match[2] or "").lower() if match else ""


def _names_image(dockerfile: Path) -> bool:
    """Return whether the file name contains an image name, as Dockerfile.api does and Dockerfile.dev does not."""
    return _affix(dockerfile) not in _VARIANTS


def name_of(dockerfile: Path) -> str:
    """Return the image name that a path suggests, such as ``api`` for Dockerfile.api or src/api/Dockerfile."""
    if _names_image(dockerfile):
        return _affix(dockerfile)
    names = (parent.name for parent in dockerfile.parents)
    return next(name for name in names if name != "src" and not _PACKAGING.fullmatch(name))


def _letters(name: str) -> str:
    return "".join(words_of(name))


def _match_directories(images: Iterable[str], root: Path) -> dict[str, ImageSource]:
    """Match images to the Dockerfile in a directory of the same name, either ``root`` or a direct subdirectory."""
    found = {}
    for image in images:
        name = base_name(image)
        for directory in (root / name, root):
            if directory.name == name and (dockerfile := find_dockerfile(directory, None)).is_file():
                found[image] = _source(dockerfile, root, "the image is named after its directory")
    return found


def _match_names(
    images: Mapping[str, Collection[str]], dockerfiles: Sequence[Path], root: Path
) -> dict[str, ImageSource]:
    """Match images to Dockerfiles by exact name first, and then by partial name."""
    # This order keeps shop/admin-api from taking the Dockerfile of shop/api.
    found = {}
    for image in images:
        namesakes = [path for path in dockerfiles if _letters(name_of(path)) == _letters(base_name(image))]
        if dockerfile := _single(image, namesakes, root):
            found[image] = _source(dockerfile, root, "the image has the name of the Dockerfile or of its directory")
    unmatched = {image: workloads for image, workloads in images.items() if image not in found}
    return found | _match_partial_names(unmatched, _unused(dockerfiles, found), root)


def _match_partial_names(
    images: Mapping[str, Collection[str]], dockerfiles: Sequence[Path], root: Path
) -> dict[str, ImageSource]:
    matches = []
    for image, path in product(images, dockerfiles):
        rest = _rest_of_name(image, name_of(path))
        if rest is not None:
            matches.append(_PartialMatch(image, path, rest))
    distinct = {(repository(match.image), match.rest) for match in matches}
    repository_counts = Counter(rest for _, rest in distinct)

    def is_credible(match: _PartialMatch) -> bool:
        """Return whether other evidence supports a partial name match.

        For example, server/Dockerfile should not match the image metrics-server.
        """
        # What images share, as me/shop-api and me/shop-web do, is likely the project's name.
        if repository_counts[match.rest] > 1:
            return True
        workloads = [_letters(name) for name in images[match.image]]
        if _letters(name_of(match.dockerfile)) in workloads:
            return True
        return _letters(match.rest.rpartition("/")[2]) == _letters(root.name)

    found = {}
    for image in images:
        credible = [match for match in matches if match.image == image and is_credible(match)]
        shortest = min((len(match.rest) for match in credible), default=0)
        closest = [match.dockerfile for match in credible if len(match.rest) == shortest]
        dockerfile = _single(image, closest, root)
        if dockerfile:
            reason = f"the name of the image contains {name_of(dockerfile)}"
            found[image] = _source(dockerfile, root, reason)
    return found


def _rest_of_name(image: str, name: str) -> str | None:
    """Remove ``name`` from the start or end of an image name, or return None if it does not match.

    For the image me/shop-api and the name api, the result is me/shop.
    """
    words = "[._-]?".join(words_of(name))
    at_end = rf"[._-]{words}$"
    at_start = rf"(?<![^/]){words}[._-](?=(service|svc|app|image)$)"
    rest, count = re.subn(f"{at_end}|{at_start}", "", repository(image))
    return rest if count else None


def _single(image: str, paths: Sequence[Path], root: Path) -> Path | None:
    """Return the only Dockerfile in ``paths`` that could build ``image``, or None. Warn if there are several."""
    # A Dockerfile does not build its own base image.
    builders = [path for path in paths if repository(image) not in map(repository, read_inputs(path, {}).images)]
    if len(builders) > 1:
        commands = format_options([option_for(image_flag(image, path, root)) for path in builders])
        warn(f"{image} is not built, because several Dockerfiles have its name. Choose one:{commands}")
    return builders[0] if len(builders) == 1 else None


def _match_only_dockerfile(images: Sequence[str], paths: Sequence[Path], root: Path) -> dict[str, ImageSource]:
    own = [image for image in images if not is_public(image)]
    if len(paths) == 1 and _have_one_repository(own):
        [dockerfile] = paths
        is_main = name_of(dockerfile) in (root.name, "app") or dockerfile.parent == root
        has_project_name = _letters(base_name(own[0])) == _letters(root.name)
        if (is_main or has_project_name) and _single(own[0], paths, root):
            reason = "it is the only image that is not a well-known public one"
            return dict.fromkeys(own, _source(dockerfile, root, reason))
    main = find_dockerfile(root, None)
    if main.is_file() and buildable(images):
        _ask_for_image(main, buildable(images), root)
    if not all(map(base_name, images)):  # the load asks what builds an image without a name
        return {}
    paths = paths or find_dockerfiles(root, may_be_unrelated=True)
    if paths and own:
        names = ", ".join(relpath(path, root) for path in paths)
        warn(
            f"no image is built, because none of {', '.join(own)} is named after a Dockerfile. "
            f"Specify --image NAME=PATH for each; the project has {names}"
        )
    elif not paths:
        warn(f"no image is built, because {root} has no Dockerfile: specify one with --image NAME=DIR")
    return {}


def _ask_for_image(dockerfile: Path, images: Sequence[str], root: Path) -> NoReturn:
    """Raise UnansweredError to ask which image the Dockerfile builds."""
    problem = f"which image does the Dockerfile build? Specify one with --image: {', '.join(images)}"
    pairs, has_default = rank_pairs(images, [dockerfile], root)
    flags = dict.fromkeys(image_flag(image, dockerfile, root) for image, _ in pairs)
    options = [option_for(flag) for flag in flags]
    require_choice(problem, options, "Which image does the Dockerfile build?", has_default)


def context_of(dockerfile: Path, root: Path) -> Path:
    """Guess the build context by choosing the directory that contains the most files that the Dockerfile copies."""

    def is_for_packaging(directory: Path) -> bool:
        parts = Path(relpath(directory, root)).parts
        return any(_PACKAGING.fullmatch(part) for part in parts)

    directories = [parent for parent in dockerfile.parents if parent.is_relative_to(root)] or [dockerfile.parent]
    if _is_apart_from_code(dockerfile):  # "COPY . ." does not mean the Dockerfiles
        directories.sort(key=is_for_packaging)
    name = name_of(dockerfile)
    directories += [path for path in (root / name, root / "src" / name) if path.is_dir()]
    sources = read_inputs(dockerfile, {}).sources

    def count_sources(directory: Path) -> int:
        return sum(1 for source in sources if glob(source, directory))

    return max(directories, key=count_sources)


def _is_apart_from_code(dockerfile: Path) -> bool:
    """Return whether a Dockerfile is kept apart from the source code, as docker/Dockerfile is."""
    directory = dockerfile.parent
    has_no_code = all(_DOCKERFILE.fullmatch(path.name) for path in directory.iterdir())
    if _PACKAGING.fullmatch(directory.name):
        return True
    return has_no_code and bool(_PACKAGING.fullmatch(directory.parent.name))
