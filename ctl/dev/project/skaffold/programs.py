"""The commands that build Jib and ko artifacts, with the programs that are installed on this host.

Each writes its image to an archive, which ``ctl dev`` loads. So neither needs Docker's command line or a registry.
Source: Skaffold's pkg/skaffold/build/jib and pkg/skaffold/build/ko.
"""

import json
import os
import shutil
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from knarr.containers.image_names import split_name
from knarr.control.api.serialization.documents import Document
from knarr.ctl.dev.project.discovery.files import peek_mapping, project_files

PROGRAM_BUILDERS = ("jib", "jibGradle", "jibMaven", "ko")
KO_PREFIX = "ko://"
GRADLE_FILES = ("build.gradle", "build.gradle.kts", "gradle.properties", "settings.gradle", "gradlew")


class Command(NamedTuple):
    """A build. ``files`` must be written before it runs."""

    arguments: list[str]
    directory: Path
    variables: dict[str, str]
    files: dict[Path, str]


def builder_of(artifact: Document) -> str:
    """The one of ``PROGRAM_BUILDERS`` that an artifact has; empty if it is built from a Dockerfile."""
    return next((key for key in PROGRAM_BUILDERS if key in artifact), "")


def find_problem(artifact: Document, context: Path) -> str:
    """Why this host cannot run an artifact's builder; empty if it can."""
    if "ko" in artifact:
        missing = [name for name in ("ko", "go") if not shutil.which(name)]
    elif not (tool := _jib_tool(artifact, context)):
        return "its context has neither pom.xml nor build.gradle"
    else:
        missing = [] if shutil.which(_jib_program(tool, context)) else [tool]
        missing += [] if shutil.which("java") or os.environ.get("JAVA_HOME") else ["java"]
    return f"it needs {' and '.join(missing)} on the PATH" if missing else ""


def jib_outputs(context: Path) -> list[str]:
    """The directories that Maven and Gradle write, which must not start another build. Relative to the context."""
    modules = (path.parent for path in project_files(context) if path.name in ("pom.xml", *GRADLE_FILES))
    outputs = (module / name for module in {context, *modules} for name in ("target", "build", ".gradle", ".kotlin"))
    return sorted(path.relative_to(context).as_posix() for path in outputs)


def jib_command(artifact: Document, context: Path, image: str, archive: Path, bases: Mapping[str, str]) -> Command:
    """Build ``image`` into ``archive``. ``bases`` are the images of the required artifacts, by their aliases."""
    settings, tool = artifact[builder_of(artifact)], _jib_tool(artifact, context)
    project, base = settings.get("project") or settings.get("module", ""), settings.get("fromImage", "")
    arguments = [_jib_program(tool, context), *settings.get("args", ())]
    if tool == "gradle":
        arguments += ["--console=plain", f":{project}:jibBuildTar" if project else ":jibBuildTar", f"--image={image}"]
    else:
        arguments += ["--batch-mode", f"-Dimage={image}"]
        arguments += [f"--activate-profiles={settings['profile']}"] if settings.get("profile") else []
        selection = ["--projects", project, "--also-make", f"-Djib.containerize={project}", "package"]
        arguments += [*(selection if project else ["--non-recursive", "prepare-package"]), "jib:buildTar"]
    if base:
        arguments.append(f"-Djib.from.image={f'docker://{bases[base]}' if base in bases else base}")
    return Command([*arguments, f"-Djib.outputPaths.tar={archive}"], context, {}, {})


def ko_command(name: str, settings: Document, context: Path, image: str, archive: Path) -> Command:
    """Build ``image`` into ``archive``, for the artifact ``name``. The templates of ``settings`` are expanded."""
    directory, main = context / settings.get("dir", ""), settings.get("main") or "."
    repository, tag, _ = split_name(image)
    arguments = ["ko", "build", "--bare", "--push=false", "--sbom=none", f"--tarball={archive}", f"--tags={tag}"]
    arguments += [f"--image-label={key}={value}" for key, value in settings.get("labels", {}).items()]
    arguments += ["--", name if name.startswith(KO_PREFIX) else f"./{main.removeprefix('./')}"]
    variables, files = {"KO_DOCKER_REPO": repository}, {}
    if settings.get("fromImage"):
        variables["KO_DEFAULTBASEIMAGE"] = settings["fromImage"]
    if build := {key: settings[key] for key in ("env", "flags", "ldflags") if settings.get(key)}:
        # ko takes these only from its configuration, of which they replace the builds.
        config = peek_mapping(directory / ".ko.yaml") | {"builds": [{"id": name, "dir": ".", "main": main, **build}]}
        files[path := archive.with_name(".ko.yaml")] = json.dumps(config, default=str)
        variables["KO_CONFIG_PATH"] = str(path)
    return Command(arguments, directory, variables, files)


def _jib_tool(artifact: Document, context: Path) -> str:
    """gradle or mvn; empty if the context is for neither."""
    key = builder_of(artifact)
    declared = {"jibGradle": "gradle", "jibMaven": "maven"}.get(key) or artifact[key].get("type")
    if declared in ("gradle", "maven"):
        return "gradle" if declared == "gradle" else "mvn"
    if any((context / name).is_file() for name in GRADLE_FILES):
        return "gradle"
    return "mvn" if (context / "pom.xml").is_file() or (context / ".mvn").is_dir() else ""


def _jib_program(tool: str, context: Path) -> str:
    """The project's wrapper is preferred, because it selects the version."""
    wrapper = context / f"{tool}w"
    return str(wrapper) if shutil.which(wrapper) else tool
