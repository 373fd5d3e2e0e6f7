"""The commands that build Jib and ko artifacts, with the programs that are installed on this host.

Each writes its image to an archive, which ``ctl dev`` loads. So neither needs Docker's command line
or a registry. Source: Skaffold's pkg/skaffold/build/jib and pkg/skaffold/build/ko.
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
    """A command that builds an image. ``files`` maps paths to content that must be written first."""

    arguments: list[str]
    directory: Path
    variables: dict[str, str]
    files: dict[Path, str]


def builder_of(artifact: Document) -> str:
    """Return the artifact's Jib or ko builder key, or an empty string for a Dockerfile build."""
    return next((key for key in PROGRAM_BUILDERS if key in artifact), "")


def find_problem(artifact: Document, context: Path) -> str:
    """Return the reason why this host cannot run an artifact's builder, or an empty string."""
    if "ko" in artifact:
        missing = [name for name in ("ko", "go") if not shutil.which(name)]
    elif tool := _jib_tool(artifact, context):
        missing = [] if shutil.which(_jib_program(tool, context)) else [tool]
        if not shutil.which("java") and not os.environ.get("JAVA_HOME"):
            missing.append("java")
    else:
        return "its context has neither pom.xml nor build.gradle"
    return f"it needs {' and '.join(missing)} on the PATH" if missing else ""


def jib_outputs(context: Path) -> list[str]:
    """Return the Maven and Gradle output directories, relative to ``context``. Changes there must not cause a build."""
    build_files = [path for path in project_files(context) if path.name in ("pom.xml", *GRADLE_FILES)]
    modules = {Path(), *(path.parent.relative_to(context) for path in build_files)}
    return sorted(str(module / name) for module in modules for name in ("target", "build", ".gradle", ".kotlin"))


def jib_command(artifact: Document, context: Path, image: str, archive: Path, bases: Mapping[str, str]) -> Command:
    """Return the Jib command that builds ``image`` and saves it to ``archive``.

    ``bases`` maps the aliases of required artifacts to their images.
    """
    settings = artifact[builder_of(artifact)]
    tool = _jib_tool(artifact, context)
    project = settings.get("project") or settings.get("module", "")
    arguments = [_jib_program(tool, context), *settings.get("args", ())]
    if tool == "gradle":
        task = f":{project}:jibBuildTar" if project else ":jibBuildTar"
        arguments += ["--console=plain", task, f"--image={image}"]
    else:
        arguments += _maven_arguments(image, project, settings.get("profile", ""))
    base = settings.get("fromImage", "")
    if base:
        source = f"docker://{bases[base]}" if base in bases else base
        arguments.append(f"-Djib.from.image={source}")
    arguments.append(f"-Djib.outputPaths.tar={archive}")
    return Command(arguments, context, variables={}, files={})


def ko_command(name: str, settings: Document, context: Path, image: str, archive: Path) -> Command:
    """Return the ko command that builds the artifact ``name`` as ``image`` and saves it to ``archive``.

    Templates in ``settings`` must already be expanded.
    """
    directory = context / settings.get("dir", "")
    main = settings.get("main") or "."
    package = name if name.startswith(KO_PREFIX) else f"./{main.removeprefix('./')}"
    repository, tag, _ = split_name(image)
    arguments = ["ko", "build", "--bare", "--push=false", "--sbom=none"]
    arguments += [f"--tarball={archive}", f"--tags={tag}"]
    for key, value in settings.get("labels", {}).items():
        arguments.append(f"--image-label={key}={value}")
    arguments += ["--", package]
    variables = {"KO_DOCKER_REPO": repository}
    if settings.get("fromImage"):
        variables["KO_DEFAULTBASEIMAGE"] = settings["fromImage"]
    files = {}
    options = {key: settings[key] for key in ("env", "flags", "ldflags") if settings.get(key)}
    if options:
        # ko takes these only from its configuration, of which they replace the builds.
        build = {"id": name, "dir": ".", "main": main, **options}
        config = peek_mapping(directory / ".ko.yaml") | {"builds": [build]}
        config_file = archive.with_name(".ko.yaml")
        files[config_file] = json.dumps(config, default=str)
        variables["KO_CONFIG_PATH"] = str(config_file)
    return Command(arguments, directory, variables, files)


def _maven_arguments(image: str, project: str, profile: str) -> list[str]:
    arguments = ["--batch-mode", f"-Dimage={image}"]
    if profile:
        arguments.append(f"--activate-profiles={profile}")
    if project:
        arguments += ["--projects", project, "--also-make"]
        arguments += [f"-Djib.containerize={project}", "package"]
    else:
        arguments += ["--non-recursive", "prepare-package"]
    return [*arguments, "jib:buildTar"]


def _jib_tool(artifact: Document, context: Path) -> str:
    """Return "gradle" or "mvn", or an empty string if the artifact uses neither build tool."""
    builder = builder_of(artifact)
    declared = builder.removeprefix("jib").lower() or artifact[builder].get("type")  # a builder may be named jibMaven
    if declared in ("gradle", "maven"):
        return "gradle" if declared == "gradle" else "mvn"
    if any((context / name).is_file() for name in GRADLE_FILES):
        return "gradle"
    if (context / "pom.xml").is_file() or (context / ".mvn").is_dir():
        return "mvn"
    return ""


def _jib_program(tool: str, context: Path) -> str:
    """Return the project's gradlew or mvnw wrapper, which pins the version, or else the plain tool name."""
    wrapper = context / f"{tool}w"
    return str(wrapper) if shutil.which(wrapper) else tool
