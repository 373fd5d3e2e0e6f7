"""Clone git repositories for ADD. Needs the program ``git``.

The build cache compares the cloned files, so they must not depend on when or where they were cloned. Files get the time
of the commit, and a kept ``.git`` has an index without timestamps and inode numbers.

Source: the Dockerfile reference, "Adding files from a Git repository".
"""

import os
import re
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import parse_qsl

from knarr.concurrency.tasks import in_thread
from knarr.cri_runtime.build.errors import BuildError
from knarr.formats.redaction import redact
from knarr.linux.directories import remove_tree
from knarr.network.http_proxy import UrlLogin, normalize_proxy, split_login
from knarr.processes import proxy_variables, subprocesses
from knarr.trees.walk import list_tree

_REPOSITORY = re.compile(
    r"(https?://[^#?]+\.git|git://[^#?]+|ssh://[^#?]+|[\w.-]+@[\w.-]+:[^#?]+)(?:\?([^#]*))?(?:#(.*))?\Z"
)
_QUERY = ("ref", "branch", "tag", "subdir", "checksum", "commit", "keep-git-dir", "submodules")
_HELPER = """!f() { printf 'username=%s\\npassword=%s\\n' "$KNARR_GIT_USER" "$KNARR_GIT_PASSWORD"; }; f"""
"""A credential helper, which git runs in a shell."""
_COMMIT = re.compile(r"[0-9a-f]{7,64}\Z")


@dataclass(frozen=True)
class Repository:
    """A git repository, written ``URL#REF:DIR`` or, with more options, ``URL?branch=B&subdir=DIR``.

    REF is a branch, tag or commit, by default the remote's HEAD. Only files below DIR are used, by default all.
    """

    url: str
    ref: str = "HEAD"
    subdirectory: str = ""
    checksum: str = ""
    """The commit's id or a prefix of it."""
    keep_git: bool = False
    submodules: bool = True


def parse_repository(source: str) -> Repository | None:
    """Parse a git URL given to ADD, or return None for other sources. Raises BuildError if the URL is invalid."""
    match = _REPOSITORY.match(source)
    if match is None:
        return None
    ref, _, subdir = (match[3] or "").partition(":")
    query = dict(parse_qsl(match[2] or "", keep_blank_values=True))
    if unknown := query.keys() - set(_QUERY):
        raise BuildError(0, f"{source}: unknown query parameter {min(unknown)}: use {', '.join(_QUERY)}")
    for key, prefix in (("ref", ""), ("branch", "refs/heads/"), ("tag", "refs/tags/")):
        ref = prefix + query[key].removeprefix(prefix) if key in query else ref
    subdir = query.get("subdir", subdir)
    if ref.startswith("-") or ".." in subdir.split("/"):
        raise BuildError(0, f"{source}: expected REF or REF:DIR after #")
    return Repository(
        match[1],
        ref or "HEAD",
        subdir.strip("/"),
        query.get("checksum", query.get("commit", "")),
        _is_true(query.get("keep-git-dir", "false")),
        _is_true(query.get("submodules", "true")),
    )


def _is_true(value: str) -> bool:
    return value.lower() in ("", "1", "t", "true")


async def clone(repository: Repository, target: Path) -> int:
    """Clone a repository into ``target``, and return the commit's time. Canceling stops git. Raises BuildError."""
    checksum = repository.checksum
    url, login = _split_login(repository.url)
    git = _Git(url, target, login)
    await git.run("init", "--quiet", "--template=", ".")
    await git.run("remote", "add", "origin", url)
    await _fetch(git, repository.ref)
    commit = await git.run("rev-parse", "HEAD")
    if checksum and not (_COMMIT.match(checksum) and commit.startswith(checksum)):
        raise BuildError(0, f"{url}: --checksum={checksum}, but {repository.ref} is the commit {commit}")
    time_s = int(await git.run("show", "--no-patch", "--format=%ct", "HEAD"))
    if repository.submodules:
        await git.run("submodule", "--quiet", "update", "--init", "--recursive", "--depth=1")
    await in_thread(_clean_git_metadata, target, repository.keep_git)
    if repository.keep_git:
        await git.run("read-tree", "HEAD")
    return time_s


def _split_login(url: str) -> tuple[str, UrlLogin | None]:
    """Split the credentials from an HTTP URL, so that git does not store the password in ``.git``."""
    return split_login(url) if url.startswith(("http://", "https://")) else (url, None)


async def _fetch(git: _Git, ref: str) -> None:
    """Fetch a ref and check it out. If the server refuses to send a single commit, fetch everything."""
    try:
        await git.run("fetch", "--quiet", "--depth=1", "--no-tags", "origin", ref)
        revision = "FETCH_HEAD"
    except BuildError:
        if not _COMMIT.match(ref):
            raise
        await git.run("fetch", "--quiet", "--tags", "origin")  # servers may reject commit ids, and always short ones
        revision = ref
    await git.run("checkout", "--quiet", "--detach", revision)


def _clean_git_metadata(target: Path, keep_git: bool) -> None:
    if not keep_git:
        for path in [target / name for name, _ in list_tree(target) if name.rpartition("/")[2] == ".git"]:
            remove_tree(path)
            if path.is_file() or path.is_symlink():
                path.unlink()
        return
    for name in ("index", "FETCH_HEAD", "logs"):
        path = target / ".git" / name
        remove_tree(path) if path.is_dir() else path.unlink(missing_ok=True)


def _proxy_variables() -> dict[str, str]:
    """Return the proxy and CA variables for git, with loopback addresses added to ``no_proxy``."""
    proxy_variables.refresh()
    variables = {name: value for name, value in os.environ.items() if name.lower().endswith("_proxy") and value}
    exempt = variables.get("no_proxy", variables.get("NO_PROXY", ""))
    proxies = {name: normalize_proxy(value) for name, value in variables.items() if name.lower() != "no_proxy"}
    if bundle := os.environ.get("SSL_CERT_FILE"):
        proxies["GIT_SSL_CAINFO"] = bundle
    return proxies | {"no_proxy": exempt if exempt == "*" else f"localhost,127.0.0.1,::1,{exempt}"}


class _Git:
    """Runs git in one directory, without prompts, hooks, or the node's git configuration."""

    def __init__(self, url: str, directory: Path, login: UrlLogin | None) -> None:
        self._url = url
        self._secrets = login.secrets if login else ()
        self._directory = directory
        # Pass the login in the environment, since every user can read arguments. Git asks a helper again when a server
        # redirects it to another one, which must not get the login. It would send a configured header there too.
        origin = "/".join(url.split("/")[:3])
        setting = {"GIT_CONFIG_KEY_0": f"credential.{origin}.helper", "GIT_CONFIG_VALUE_0": _HELPER}
        names = dict(zip(("KNARR_GIT_USER", "KNARR_GIT_PASSWORD"), login or (), strict=False))
        self._login = {"GIT_CONFIG_COUNT": "1", **setting, **names} if login else {}

    async def run(self, *args: str) -> str:
        """Run a git command, and return its output. Raises BuildError with the last line of git's errors."""
        environment = {
            "PATH": os.environ.get("PATH", os.defpath),
            "HOME": os.environ.get("HOME", "/root"),  # ssh's keys and known hosts
            "GIT_CONFIG_NOSYSTEM": "1",
            "GIT_CONFIG_GLOBAL": os.devnull,
            "GIT_TERMINAL_PROMPT": "0",
            "GIT_SSH_COMMAND": "ssh -oBatchMode=yes",
            "GIT_ALLOW_PROTOCOL": "git:http:https:ssh",
            "GIT_LFS_SKIP_SMUDGE": "1",
            "LC_ALL": "C",
            **self._login,
        } | _proxy_variables()
        try:
            command = ("git", "-c", "core.hooksPath=/dev/null", "-c", "protocol.version=2", *args)
            result = await subprocesses.run(command, cwd=self._directory, env=environment, umask=0o022)
        except FileNotFoundError:
            raise BuildError(0, f"{self._url}: a git repository needs git on this node: install it") from None
        if result.returncode:
            errors = redact(result.stderr.decode("utf-8", "replace"), self._secrets).strip().splitlines()
            raise BuildError(0, f"{self._url}: git {args[0]}: {errors[-1] if errors else 'failed'}")
        return result.stdout.decode("utf-8", "replace").strip()
