"""Apply instructions to the image's config, and decide which actions in the file system they need.

``apply(state, instruction)`` returns the next state and at most one action, which :mod:`.actions` executes.

This module is pure (it does no I/O).
"""

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, replace

from knarr.cri_runtime.build.errors import DockerfileError
from knarr.cri_runtime.build.expansion import LENGTH_MAX, WordError, expand, expand_only
from knarr.cri_runtime.build.instructions import (
    Arg,
    Command,
    Copy,
    Env,
    Expose,
    Healthcheck,
    Instruction,
    Label,
    Maintainer,
    OnBuild,
    Run,
    Shell,
    StopSignal,
    User,
    Volume,
    Workdir,
)
from knarr.cri_runtime.build.modes import change_mode
from knarr.cri_runtime.build.mounts import MountError, RunMount, parse_mounts
from knarr.cri_runtime.build.parser import Heredoc, heredoc_name
from knarr.cri_runtime.images.oci.manifest import ImageConfig
from knarr.cri_runtime.pod.errors import InvalidConfig
from knarr.cri_runtime.pod.signals import number_of

PROXY_ARGS = frozenset(
    name
    for base in ("HTTP_PROXY", "HTTPS_PROXY", "FTP_PROXY", "NO_PROXY", "ALL_PROXY")
    for name in (base, base.lower())
)
"""Build arguments that are passed to RUN without an ARG."""
DEFAULT_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_SCRIPT_DIRECTORY = "/dev/pipes"
"""The directory in which a runner mounts a script. It is not part of the image."""
_DEFAULT_SHELL = ("/bin/sh", "-c")


@dataclass(frozen=True)
class CopyFiles:
    """Copy files into the stage."""

    line: int
    sources: tuple[str, ...]
    target: str
    """The absolute destination path. A trailing ``/`` marks a directory."""
    from_: str
    owner: str
    """The ``--chown`` value. If empty, files from the build context belong to root, and others keep their owner."""
    mode: str | None
    """The ``--chmod`` value, or None to keep each file's mode."""
    exclude: tuple[str, ...]
    documents: tuple[Heredoc, ...]
    """Here-documents, with variables replaced."""
    extract: bool
    checksum: str = ""
    keep_git_dir: bool = False
    parents: bool = False
    """Whether to preserve the source's parent directories (``--parents``). Components before ``/./`` are dropped."""
    unpack: bool | None = None
    """The value of ``--unpack``. If None, local archives are unpacked and downloaded archives are not."""
    link: bool = False
    """Whether to create the layer independently of the layers below it (``--link``)."""

    @property
    def linked(self) -> bool:
        """Whether ``--link`` takes effect. The flag is ignored when combined with ``--chmod``."""
        return self.link and self.mode is None


@dataclass(frozen=True)
class MakeDirectory:
    """Create a directory and its parents, unless they exist."""

    line: int
    path: str
    owner: str


@dataclass(frozen=True)
class RunCommand:
    """Run a process in the stage."""

    line: int
    argv: tuple[str, ...]
    environment: Mapping[str, str]
    """The environment, without proxies unless an ARG or ENV declares them."""
    working_dir: str
    user: str
    shell: bool
    """Whether the command is in shell form, in which case the last element of ``argv`` is the shell command."""
    script: str = ""
    """The content of a here-document script, if any. The script is mounted at the path ``argv[-1]``."""
    mounts: tuple[RunMount, ...] = ()
    network: str = "default"
    proxies: Mapping[str, str] = field(default_factory=dict)
    """Proxy variables. The cache ignores them, since the proxy does not change the result."""
    architecture: str = ""
    """The architecture of the image's programs; empty if unknown."""
    hosts: tuple[tuple[str, str], ...] = ()
    """Extra (name, address) entries for /etc/hosts. They are not part of the cache key."""
    shm_bytes: int = 0


Action = CopyFiles | MakeDirectory | RunCommand


@dataclass(frozen=True)
class StageState:
    """The state of a stage between two instructions."""

    config: ImageConfig
    given_args: Mapping[str, str]
    """The build arguments of the request."""
    global_args: Mapping[str, str]
    escape: str = "\\"
    variables: Mapping[str, str] = field(default_factory=dict)
    """The variables that ARG and ENV have defined so far. A later definition overrides an earlier one."""
    has_own_cmd: bool = False
    """Whether this stage has a CMD instruction so far. ENTRYPOINT clears a CMD that was only inherited."""
    arg_names: tuple[str, ...] = ()
    """The names that ARG has declared so far, also in the stages that this one is based on."""

    def expand(self, text: str) -> str:
        """Replace variables in one word. Raises WordError."""
        return expand(text, self.variables, self.escape)

    def change(self, **fields: object) -> StageState:
        """Return a copy of the state with the given fields of the image config replaced."""
        return replace(self, config=replace(self.config, **fields))  # type: ignore[arg-type]


Step = tuple[StageState, Action | None]


def begin(state: StageState) -> StageState:
    """Prepare the state for a new stage, by adding a default PATH and clearing inherited ONBUILD triggers.

    Inherited environment variables take precedence over inherited build arguments.
    """
    env = state.config.env
    if "PATH" not in state.config.environment:
        env = (*env, f"PATH={DEFAULT_PATH}")
    initial = state.change(env=env, on_build=())
    return replace(initial, variables={**state.variables, **initial.config.environment})


def apply(state: StageState, instruction: Instruction) -> Step:
    """Compute the next state and the action of an instruction. Raises DockerfileError."""
    try:
        after, action = _APPLIERS[type(instruction)](state, instruction)
    except (WordError, MountError) as err:
        raise DockerfileError(instruction.line, str(err)) from err
    if sum(map(len, (*after.variables.values(), *after.config.env, *after.config.labels.values()))) > LENGTH_MAX:
        raise DockerfileError(instruction.line, f"variables and labels are larger than {LENGTH_MAX} characters")
    return after, action


def argument_values(state: StageState, i: Arg) -> Iterator[tuple[str, str | None]]:
    """Yield the name and the value of each argument that an ARG declares. Raises WordError."""
    variables = dict(state.variables)
    for name, default in i.pairs:
        value = state.given_args.get(name)
        if value is None:
            value = state.global_args.get(name) if default is None else expand(default, variables, state.escape)
        if value is not None:
            variables[name] = value
        yield name, value


def _arg(state: StageState, i: Arg) -> Step:
    values = {name: value for name, value in argument_values(state, i) if value is not None}
    names = dict.fromkeys([*state.arg_names, *(name for name, _ in i.pairs)])
    return replace(state, variables={**state.variables, **values}, arg_names=tuple(names)), None


def _env(state: StageState, i: Env) -> Step:
    pairs = {state.expand(name): state.expand(value) for name, value in i.pairs}
    environment = state.config.environment | pairs
    changed = state.change(env=tuple(f"{name}={value}" for name, value in environment.items()))
    return replace(changed, variables={**state.variables, **pairs}), None


def _label(state: StageState, i: Label) -> Step:
    labels = {state.expand(name): state.expand(value) for name, value in i.pairs}
    return state.change(labels={**state.config.labels, **labels}), None


def _copy(state: StageState, i: Copy) -> Step:
    documents = tuple(replace(d, content=_document(state, d)) for d in i.documents)
    return state, CopyFiles(
        i.line,
        tuple(state.expand(source) for source in i.sources),
        _target(state, state.expand(i.target)),
        i.from_,
        state.expand(i.chown),
        _mode(state, i),
        i.exclude,
        documents,
        i.extract,
        state.expand(i.checksum),
        i.keep_git_dir,
        i.parents,
        i.unpack,
        i.link,
    )


def _document(state: StageState, document: Heredoc) -> str:
    return expand_only(document.content, state.variables) if document.expand else document.content


def _target(state: StageState, path: str) -> str:
    """Return the absolute destination of a COPY. The result ends in ``/`` if ``path`` ends in ``/`` or ``/.``."""
    absolute = _absolute(state, path)
    is_directory = path.rpartition("/")[2] in ("", ".")
    return absolute + "/" if is_directory and absolute != "/" else absolute


def _mode(state: StageState, i: Copy) -> str | None:
    text = state.expand(i.chmod)
    try:
        change_mode(text or "0", 0, False)
    except ValueError as err:
        message = f'--chmod takes an octal mode such as 0755, or changes such as u=rwX,go=rX, not "{text}"'
        raise DockerfileError(i.line, message) from err
    return text or None


def _absolute(state: StageState, path: str) -> str:
    """The absolute path of ``path``, which is relative to the working directory, without ``.`` and ``..``."""
    base = "" if path.startswith("/") else state.config.working_dir or "/"
    components: list[str] = []
    for name in f"{base}/{path}".split("/"):
        if name == "..":
            del components[-1:]
        elif name not in ("", "."):
            components.append(name)
    return "/" + "/".join(components)


def _run(state: StageState, i: Run) -> Step:
    shell = not isinstance(i.command, tuple)
    script = _program(i)
    if isinstance(i.command, tuple):
        argv = i.command
    else:
        text = f"{_SCRIPT_DIRECTORY}/{i.documents[0].name}" if script else _script(i.command, i.documents)
        argv = (*_shell(state), text)
    if not argv:
        raise DockerfileError(i.line, "RUN needs a command in its JSON list")
    config = state.config
    mounts = tuple(_resolve_target(state, mount) for mount in parse_mounts(i.mounts, state.expand))
    directory = config.working_dir or "/"
    return state, RunCommand(
        i.line,
        argv,
        state.variables,
        directory,
        config.user,
        shell,
        script,
        mounts,
        i.network,
        _proxies(state.given_args),
        config.architecture,
    )


def _proxies(build_args: Mapping[str, str]) -> dict[str, str]:
    """Return the proxy build arguments in both upper and lower case, because programs expect different spellings."""
    proxies = {name: value for name, value in build_args.items() if name in PROXY_ARGS and value}
    return {other: value for name, value in proxies.items() for other in (name.upper(), name.lower())} | proxies


def _resolve_target(state: StageState, mount: RunMount) -> RunMount:
    """Make the target of a mount absolute. A secret that is only a variable has no target."""
    target = _absolute(state, mount.target) if mount.target else ""
    if target == "/":
        raise MountError(f"--mount=type={mount.kind} cannot be mounted on /: specify a target")
    return replace(mount, target=target)


def _is_document(text: str, documents: tuple[Heredoc, ...]) -> bool:
    """Whether a command consists only of one here-document: ``RUN <<EOF``."""
    return len(documents) == 1 and heredoc_name(text) == documents[0].name


def _program(i: Run) -> str:
    """Return the here-document of ``RUN <<EOF`` if it starts with a shebang, and otherwise an empty string."""
    if isinstance(i.command, tuple) or not _is_document(i.command, i.documents):
        return ""
    return i.documents[0].content if i.documents[0].original.startswith("#!") else ""


def _script(text: str, documents: tuple[Heredoc, ...]) -> str:
    """Return the shell script for a RUN instruction, including any here-documents."""
    if _is_document(text, documents):
        return documents[0].content
    return "".join([text, *(f"\n{d.original}{d.name}" for d in documents)])


def _shell(state: StageState) -> tuple[str, ...]:
    return state.config.shell or _DEFAULT_SHELL


def _command(state: StageState, i: Command) -> Step:
    words = i.command if isinstance(i.command, tuple) else (*_shell(state), i.command)
    if i.keyword == "CMD":
        return replace(state.change(cmd=words, args_escaped=True), has_own_cmd=True), None
    cmd = state.config.cmd if state.has_own_cmd else None
    return state.change(entrypoint=words, cmd=cmd), None


def _set_shell(state: StageState, i: Shell) -> Step:
    return state.change(shell=i.command), None


def _workdir(state: StageState, i: Workdir) -> Step:
    text = state.expand(i.path) or state.config.working_dir
    path = _absolute(state, text)
    recorded = text if text.startswith("/") else path  # BuildKit does not normalize an absolute path
    return state.change(working_dir=recorded), MakeDirectory(i.line, path, state.config.user)


def _user(state: StageState, i: User) -> Step:
    return state.change(user=state.expand(i.user)), None


def exposed_ports(state: StageState, i: Expose) -> list[str]:
    """List the ports of an EXPOSE as BuildKit orders them in the image history. Raises DockerfileError, WordError."""
    texts = [text for word in sorted(i.ports) for text in state.expand(word).split()]
    return [port for text in texts for port in _ports(i.line, text)]


def _expose(state: StageState, i: Expose) -> Step:
    ports = {*state.config.exposed_ports, *exposed_ports(state, i)}
    return state.change(exposed_ports=tuple(sorted(ports))), None


def port_range(text: str) -> range:
    """Parse ``8080`` or ``8000-8003``. The range is empty if the text is invalid."""
    match = re.fullmatch(r"\+?([0-9]{1,9})(?:-([0-9]{1,9}))?", text)
    if match is None or (last := int(match[2] or match[1])) > 65535:
        return range(0)
    return range(int(match[1]), last + 1)


def _ports(line: int, text: str) -> list[str]:
    """Parse ``8080``, ``8080/udp`` or ``8000-8003``. In ``80:8080`` only the container's port is used."""
    numbers, _, protocol = text.rpartition(":")[2].partition("/")
    protocol = protocol.lower() or "tcp"
    if not port_range(numbers) or protocol not in ("tcp", "udp", "sctp"):
        raise DockerfileError(line, f'EXPOSE takes ports such as 8080 or 53/udp, not "{text}"')
    return [f"{number}/{protocol}" for number in port_range(numbers)]


def _volume(state: StageState, i: Volume) -> Step:
    paths = {state.expand(path) for path in i.paths}
    if "" in paths:
        raise DockerfileError(i.line, f"{i.text} has an empty path: set the variable with ARG or ENV")
    return state.change(volumes=tuple(sorted({*state.config.volumes, *paths}))), None


def _stop_signal(state: StageState, i: StopSignal) -> Step:
    name = state.expand(i.signal)
    try:
        if not re.fullmatch(r"[-+]?0*[1-9][0-9]*", name):  # BuildKit accepts any number but 0
            number_of(name)
    except (InvalidConfig, ValueError) as err:
        raise DockerfileError(i.line, f'STOPSIGNAL takes a signal such as SIGTERM or 15, not "{name}"') from err
    return state.change(stop_signal=name), None


def _healthcheck(state: StageState, i: Healthcheck) -> Step:
    return state.change(healthcheck=i.check), None


def _on_build(state: StageState, i: OnBuild) -> Step:
    return state.change(on_build=(*state.config.on_build, i.trigger)), None


def _maintainer(state: StageState, i: Maintainer) -> Step:
    return state.change(author=i.name), None


_APPLIERS: dict[type[Instruction], Callable[..., Step]] = {
    Arg: _arg,
    Env: _env,
    Label: _label,
    Copy: _copy,
    Run: _run,
    Command: _command,
    Shell: _set_shell,
    Workdir: _workdir,
    User: _user,
    Expose: _expose,
    Volume: _volume,
    StopSignal: _stop_signal,
    Healthcheck: _healthcheck,
    OnBuild: _on_build,
    Maintainer: _maintainer,
}
