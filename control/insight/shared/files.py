"""Explains file errors in a container's log by examining its mounts and file permissions.

This module is pure (it does no I/O).
"""

import re
from collections.abc import Iterator, Sequence
from posixpath import basename, dirname

from knarr.containers import single_id
from knarr.control.insight.checklist import Checklist
from knarr.control.insight.formatting import Finding, amount, because, join_names
from knarr.control.insight.shared.subject import DEFAULT_SHM_BYTES, Mount, Subject

ABSOLUTE_PATH = re.compile(r"(?<![\w.])/[\w./-]+")
MISSING = "no such file|not found|not exist|ENOENT"
MAY_BE_MISSING = "no such|not found|cannot find|can.?t open|no module|not exist|ENOENT|could not"
DENIED = "denied|EACCES|not permitted|EPERM|wrong ownership|unable to open database file|readonly database"
NOT_A_FILE = "is a directory|EISDIR|not a (regular )?file|can.t find '__main__'"
TEMPORARY = r"te?mp(orary)?[ _]?(dir|file|folder)|mk[sd]temp|/tmp\b"
LOCKED = r"\b(f?lock|locked)\b|already running|postmaster\.pid"
DEPENDENCY_ERRORS = {
    "node_modules": r"cannot find (module|package) .[\w@]|sh: (\d+: )?[\w-]+: not found",
    "vendor": "no module named|autoload|could not find.* gem",
    **dict.fromkeys((".venv", "venv", "site-packages"), "no module named"),
}
"""Maps package directories, such as node_modules, to the errors that occur when the directory is missing."""
FILE_NAME = re.compile(r"(\.(ya?ml|json|toml|ini|co?nf|cfg|env|xml|properties|sql|sh|py|pem|crt|key|txt)|[a-z]file)$")
"""Matches names that almost always belong to files and not directories, such as ``config.yaml``."""
ROOTLESS_OWNER = "on a rootless node without --keep-id, your files belong to the container's root"
KEEP_ID_STEP = ("ctl down && ctl up --keep-id", "map that user to you, in containers with bind mounts")


def matching(log: Sequence[str], *patterns: str) -> list[str]:
    """The lines that match all patterns, ignoring case."""
    return [line for line in log if all(re.search(pattern, line, re.IGNORECASE) for pattern in patterns)]


def check_mounts(checks: Checklist, subject: Subject) -> None:
    """Add a note for each mount that hides files from the image. This is not an error, because it may be intended."""
    labels = {mount.path: mount.label for mount in subject.mounts()}
    facts = subject.facts() if labels else None
    if facts is None or not facts.has_files:
        return
    checks.checked.append("mounts")
    for hidden in facts.hidden_files:
        if label := labels.get(hidden.mount_path):
            text = f"In {hidden.mount_path}, {label} hides files of the image: {join_names(hidden.names)}."
            checks.reasons.append(because(text))


def hidden_file(subject: Subject, errors: Sequence[str]) -> Finding | None:
    """Report a mount that hides an image file that is mentioned in an error message."""
    if not errors:
        return None
    facts = subject.facts()
    if facts is None:
        return None
    for hidden in facts.hidden_files:
        directory = hidden.mount_path
        mount = subject.mount_of(hidden.mount_path)
        for name in hidden.names:
            lacks_packages = name in DEPENDENCY_ERRORS and matching(errors, DEPENDENCY_ERRORS[name])
            if lacks_packages or matching(errors, _mention_of(directory, name)):
                path = f"{directory}/{name}"
                label = mount.label if mount else "a volume"
                other = subject.term("single files with subPath", f"keep a directory with an anonymous volume: {path}")
                step = subject.edit(f"mount it on another directory, or {other}")
                return f"{label}, mounted on {directory}, hides {path} of the image", [step]
    return None


def _mention_of(directory: str, name: str) -> str:
    """Return a regular expression that matches mentions of a file, by path, by name or as a quoted module name."""
    path = re.escape(f"{directory}/{name}")
    module = re.escape(name.partition(".")[0] or name)
    file = rf"{path}|(?<![\w./-])(\./)?{re.escape(name)}" if "." in name else rf"{path}|\./{re.escape(name)}"
    return rf"({file})(?![\w.-])|[\"'](\./)?{module}[\"'.]"


def doubtful_mounts(subject: Subject) -> Iterator[Finding]:
    """Report empty host directories that are mounted at paths that look like file names."""
    named_as_files = [mount for mount in subject.mounts() if mount.host_path and FILE_NAME.search(mount.path)]
    return (_not_a_file(subject, mount) for mount in named_as_files if _is_empty_directory(subject, mount))


def unwritable_workspace(subject: Subject) -> Iterator[Finding]:
    """Report bind mounts that a dev container's user does not own, because the node runs without ``--keep-id``."""
    paths = [mount.path for mount in subject.mounts() if mount.host_path and not mount.is_read_only]
    facts = subject.facts() if paths else None
    if facts is not None and facts.bind_user and not facts.keeps_id:
        yield f"its user {facts.bind_user} does not own {join_names(paths)}: {ROOTLESS_OWNER}", [KEEP_ID_STEP]


def _is_empty_directory(subject: Subject, mount: Mount) -> bool:
    facts = subject.facts()
    return facts is not None and any(item.is_empty for item in facts.mount_sources if item.mount_path == mount.path)


def _not_a_file(subject: Subject, mount: Mount) -> Finding:
    text = f"{mount.path} is not a file, because {mount.label} is an empty directory"
    if not mount.host_path:
        return text, [subject.edit("mount the volume on the directory that contains the file")]
    step = subject.edit(f"replace the directory {mount.host_path} with the file, or correct that path")
    return f"{text}: a path that does not exist on the host is created as one", [step]


def directory_for_file(subject: Subject, errors: Sequence[str]) -> Finding | None:
    """Report an empty directory that is mounted where, according to an error message, a file is expected."""
    for mount in subject.mounts() if errors else ():
        is_named = matching(errors, rf"(?<![\w.-]){re.escape(basename(mount.path))}(?![\w./-])")
        # An error of read(2) has no path.
        if (is_named or FILE_NAME.search(mount.path)) and _is_empty_directory(subject, mount):
            return _not_a_file(subject, mount)
    return None


def _unexpected_directory(subject: Subject, log: Sequence[str]) -> Finding | None:
    return directory_for_file(subject, matching(log, NOT_A_FILE))


def _missing_file(subject: Subject, log: Sequence[str]) -> Finding | None:
    paths = [path for line in matching(log, MISSING) for path in ABSOLUTE_PATH.findall(line)]
    return (
        hidden_file(subject, matching(log, MAY_BE_MISSING))
        or _wrong_working_directory(subject, log)
        or _mounted_elsewhere(subject, paths)
        or _empty_host_directory(subject, paths)
    )


def _wrong_working_directory(subject: Subject, log: Sequence[str]) -> Finding | None:
    facts = subject.facts()
    for file in facts.misplaced_files if facts is not None else ():
        if any(file.name in line for line in log):
            step = subject.patch({"workingDir": file.directory}, f"set its working directory to {file.directory}")
            return f"{file.name} is in {file.directory}, not in its working directory {file.working_dir}", [step]
    return None


def _mounted_files(subject: Subject) -> list[str]:
    facts = subject.facts()
    own = {mount.path for mount in subject.mounts() if mount.host_path}
    single = {item.mount_path for item in facts.mount_sources if not item.is_directory} if facts is not None else set()
    return sorted({*subject.configuration_files(), *(single & own)})


def _mounted_elsewhere(subject: Subject, missing: Sequence[str]) -> Finding | None:
    if not missing:
        return None
    files = _mounted_files(subject)
    for path in missing:
        if path in files:
            continue
        same_name = [file for file in files if basename(file) == basename(path)]
        same_directory = [file for file in files if dirname(file) == dirname(path)]
        candidates = same_name or same_directory
        if candidates:
            setting = subject.term("the mountPath and the key", "the mount's target")
            step = subject.edit(f"make {setting} match the path that it reads")
            return f"it looks for {path}, but its volumes provide {join_names(candidates)}", [step]
    return None


def _empty_host_directory(subject: Subject, missing: Sequence[str]) -> Finding | None:
    for path in missing:
        if (mount := subject.mount_of(path)) and mount.host_path and _is_empty_directory(subject, mount):
            step = subject.edit(f"correct the path {mount.host_path}, or put the files there")
            return f"it looks for {path}, but {mount.label}, mounted on {mount.path}, is an empty directory", [step]
    return None


def _single_id(subject: Subject, log: Sequence[str]) -> Finding | None:
    """Diagnose a container that probably failed because its rootless node has only one user ID.

    Such a node emulates other users, but the emulation does not work for every program.
    """
    facts = subject.facts() if single_id.has_id_failure(log) else None
    if facts is None or facts.user_ids != 1:
        return None
    get_ids = ("ctl doctor", "show the command that gets you subordinate IDs")
    return f"it probably needs more user IDs, but its node {single_id.CAUSE}", [get_ids]


def _denied_file(subject: Subject, log: Sequence[str]) -> Finding | None:
    facts = subject.facts() if matching(log, DENIED) else None
    if facts is None or not facts.denied_files:
        return None
    file = facts.denied_files[0]
    text = f"it runs as user {file.user}, which may not {file.action} {file.path} "
    text += f"(owner {file.owner}:{file.group}, mode {file.mode:04o})"
    if mount := subject.mount_of(file.path):
        if file.owner == 0 and facts.bind_user and mount.host_path and not facts.keeps_id:
            return f"{text}: {ROOTLESS_OWNER}", [KEEP_ID_STEP]
        if file.owner == 0 and facts.keeps_id and not mount.host_path:
            step = subject.edit(f"remove {mount.label}, or run 'chown -R {file.user} {mount.path}' in it as root")
            return f"{text}: with keep-id, files that this user wrote under another mapping belong to root", [step]
        return text, [subject.grant(file, mount)]
    setting = subject.term("runAsUser", "user")
    return text, [subject.edit(f"check its {setting}, or let the Dockerfile give {file.path} to that user")]


def _read_only_root(subject: Subject) -> str:
    """Return a phrase that says that the root file system is read-only, or "" if it is writable."""
    clause = subject.term("it sets readOnlyRootFilesystem", "its root filesystem is read-only")
    return clause if subject.spec.securityContext.readOnlyRootFilesystem else ""


def _read_only(subject: Subject, log: Sequence[str]) -> Finding | None:
    scratch = f"mount {subject.term('an emptyDir volume', 'a tmpfs')} on the directory that it writes to"
    for line in matching(log, "read-only file system"):
        path = (ABSOLUTE_PATH.findall(line) or [subject.spec.workingDir or "its files"])[-1]
        mount = subject.mount_of(path)
        # /sys and parts of /proc are read-only even if the root filesystem is writable.
        if mount is None and _read_only_root(subject) and not path.startswith(("/proc", "/sys")):
            return f"it cannot write {path}, because {_read_only_root(subject)}", [subject.edit(scratch)]
        if mount is not None and mount.is_read_only:
            step = subject.edit(subject.term(scratch, "remove 'ro' from the mount"))
            return f"it cannot write {path}, because {mount.label} is read-only", [step]
    return None


def _no_temporary_directory(subject: Subject, log: Sequence[str]) -> Finding | None:
    cause = _read_only_root(subject)
    if not cause or subject.mount_of("/tmp") or not matching(log, TEMPORARY, r"error|fail|\bno\b|not\b|n.t |unable"):
        return None
    return f"it has no writable temporary directory, because {cause}", [subject.add_scratch_space("/tmp")]


def _shared_memory(subject: Subject, log: Sequence[str]) -> Finding | None:
    errors = matching(log, "no space|insufficient|bus error|resize", r"\bshm\b|shared memory")
    if not errors or subject.mount_of("/dev/shm"):
        return None
    size = subject.shm_bytes()
    text = f"it needs more shared memory than the {amount('memory', size)} that /dev/shm has"
    return text + (" by default" if size == DEFAULT_SHM_BYTES else ""), [subject.add_scratch_space("/dev/shm")]


def _locked_volume(subject: Subject, log: Sequence[str]) -> Finding | None:
    errors = matching(log, LOCKED, "another|is locked|unable|unavailable|fail|not ")
    sharing = subject.volume_sharing() if errors else None
    return (f"its log reports a lock, and {sharing[0]}", sharing[1]) if sharing else None


CHECKS = (
    *(_single_id, _unexpected_directory, _missing_file, _denied_file, _read_only, _no_temporary_directory),
    *(_shared_memory, _locked_volume),
)
