"""Parse kube-apiserver's command-line flags. Flags that knarr does not implement are listed in ``unimplemented.py``."""

import argparse
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NoReturn

from knarr.control.apiserver.admission import plugins
from knarr.control.envtest.unimplemented import DEFAULT_ONLY, IGNORED, INERT_PLUGINS, REFUSED_PLUGINS, WARNED
from knarr.formats.units import parse_duration
from knarr.installation.release import KUBERNETES_MINOR

CONTROLLERS_VARIABLE = "KNARR_ENVTEST_CONTROLLERS"
DEBUG_VERBOSITY = 4
ETCD_PREFIX = "/registry"
BOOLEANS = {"true": ("1", "t", "true"), "false": ("0", "f", "false")}
REMEDY = "remove it from the suite's arguments, or run this suite with Kubernetes' binaries"


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        _refuse(message)


def _refuse(message: str) -> NoReturn:
    raise SystemExit(f"error: {message}")


def _items(text: str) -> list[str]:
    return [item.strip() for item in text.split(",") if item.strip()]


def _path(text: str) -> Path | None:
    return Path(text) if text else None


def _port_range(text: str) -> range:
    """Parse a port range, written as ``FIRST-LAST``, ``FIRST+OFFSET`` or a single port."""
    if match := re.fullmatch(r"(\d+)(?:([-+])(\d+))?", text.strip()):
        first = int(match[1])
        last = int(match[3]) if match[2] == "-" else first + int(match[3] or 0)
        if 0 < first <= last <= 65535:
            return range(first, last + 1)
    raise argparse.ArgumentTypeError(f"{text!r} is not a range of ports, such as 30000-32767")


def _parser() -> argparse.ArgumentParser:
    parser = _Parser(
        prog="kube-apiserver",
        description=f"knarr's API server, for envtest. ${CONTROLLERS_VARIABLE} lists the controllers to run with it.",
        epilog=f"Refused unless they have their default: {', '.join(sorted(DEFAULT_ONLY))}. "
        f"Ignored with a warning: {', '.join(sorted(WARNED))}. kube-apiserver's other flags only tune it.",
        allow_abbrev=False,
    )
    add = parser.add_argument

    def add_list(name: str, text: str) -> None:
        add(name, type=_items, action="extend", default=[], metavar="LIST", help=text)

    def add_file(name: str, text: str) -> None:
        add(name, type=_path, metavar="PATH", help=text)

    add("--bind-address", default="127.0.0.1", metavar="IP", help="address to serve on (default %(default)s)")
    add("--secure-port", type=int, default=6443, metavar="PORT", help="port to serve on (default %(default)s)")
    add_file(
        "--cert-dir", "directory with apiserver.crt and apiserver.key; self-signed ones are created if it has none"
    )
    add_file("--tls-cert-file", "server certificate, in place of that in --cert-dir")
    add_file("--tls-private-key-file", "key of --tls-cert-file")
    add_file("--client-ca-file", "CA of client certificates")
    add_list("--etcd-servers", "client URLs of the store")
    add_file("--etcd-cafile", "CA of the store's certificate")
    add_file("--etcd-certfile", "client certificate for the store")
    add_file("--etcd-keyfile", "key of --etcd-certfile")
    add("--service-cluster-ip-range", default="10.0.0.0/24", metavar="CIDR", help="range of services' cluster IPs")
    add_list("--authorization-mode", "RBAC, optionally with Node; both are always in force")
    add("--service-node-port-range", type=_port_range, default="30000-32767", metavar="RANGE", help="node ports")
    add("--etcd-prefix", default=ETCD_PREFIX, metavar="PREFIX", help="separates servers that share a store")
    add_list("--feature-gates", "NAME=true keeps the fields of a gate that is off by default; others cause a warning")
    add_list("--admission-control", "admission plugins to run in place of kube-apiserver's defaults")
    add_list("--enable-admission-plugins", "admission plugins to add to kube-apiserver's defaults")
    add_list("--disable-admission-plugins", "admission plugins to remove from them")
    add_list("--service-account-issuer", "the first is the issuer of tokens")
    add_list("--api-audiences", "the audiences of tokens for this server; default the issuers")
    add_file("--service-account-signing-key-file", "RSA or EC key that signs tokens")
    add_list("--service-account-key-file", "the public key of that key; no other key's tokens are accepted")
    add_file("--encryption-provider-config", "an EncryptionConfiguration for the objects in the store")
    add_file("--audit-log-path", "log requests in this file; - is the standard output")
    add_file("--audit-policy-file", "which requests to log, and how much of each")
    add("--audit-log-maxsize", type=float, default=100, metavar="MB", help="rotate the log at this size")
    add("--audit-log-maxbackup", type=int, default=10, metavar="N", help="rotated logs to keep")
    add("--max-requests-inflight", type=int, default=400, metavar="N", help="maximum concurrent requests")
    add("-v", "--v", type=int, default=0, metavar="N", help=f"{DEBUG_VERBOSITY} or more logs debug messages")
    add("--version", action="version", version=f"Kubernetes v{KUBERNETES_MINOR}.0+knarr")
    for name in (*IGNORED, *WARNED, *DEFAULT_ONLY):
        add(f"--{name}", dest=name, nargs="?", const="true", action="append", default=[], help=argparse.SUPPRESS)
    return parser


def parse(arguments: Sequence[str]) -> tuple[argparse.Namespace, list[str]]:
    """Parse the command line, and return the flags and a list of warnings. Exit if a flag is invalid or unsupported."""
    # Go's parser reads underscores in names as hyphens. envtest's templates can leave empty arguments.
    words = [re.sub(r"^--[^=]+", lambda name: name[0].replace("_", "-"), word) for word in arguments if word]
    args, unknown = _parser().parse_known_args(words)
    if unknown:
        _refuse(f"unknown flag: {unknown[0].partition('=')[0]}; kube-apiserver {KUBERNETES_MINOR} does not have it")
    if refused := changed_flags(args, DEFAULT_ONLY):
        _refuse(f"knarr's kube-apiserver does not support {refused[0]}: {REMEDY}")
    if modes := set(args.authorization_mode) - {"RBAC", "Node"}:
        _refuse(f"--authorization-mode={min(modes)} is not supported: use RBAC")
    args.uses_cert_dir = bool(args.cert_dir) and not args.tls_cert_file
    if args.uses_cert_dir:
        args.tls_cert_file, args.tls_private_key_file = args.cert_dir / "apiserver.crt", args.cert_dir / "apiserver.key"
    if not (args.etcd_servers and args.client_ca_file and args.tls_cert_file and args.tls_private_key_file):
        _refuse("--etcd-servers, --client-ca-file and --cert-dir are required")
    args.admission_plugins = _admission_plugins(args)
    absent = set(args.disable_admission_plugins) - plugins.IMPLEMENTED - INERT_PLUGINS - REFUSED_PLUGINS
    warnings = [f"{flag} has no effect" for flag in changed_flags(args, WARNED)]
    return args, warnings + [f"there is no admission plugin {name} to disable" for name in sorted(absent)]


def changed_flags(args: argparse.Namespace, defaults: Mapping[str, str]) -> list[str]:
    """Return ``--NAME=VALUE`` for each flag in ``defaults`` that was given a non-default value."""
    return [
        f"--{name}={value}"
        for name, default in defaults.items()
        for value in getattr(args, name)
        if not _is_default(value, default)
    ]


def _is_default(value: str, default: str) -> bool:
    with suppress(ValueError):
        return parse_duration(value) == parse_duration(default)
    return value.removeprefix("kube=") in ("", default) or value.lower() in BOOLEANS.get(default, ())


def _admission_plugins(args: argparse.Namespace) -> frozenset[str]:
    enable = set(args.enable_admission_plugins)
    disable = set(args.disable_admission_plugins)
    if args.admission_control and (enable or disable):
        _refuse("--admission-control cannot be combined with --enable-admission-plugins or --disable-admission-plugins")
    if both := enable & disable:
        _refuse(f"admission plugin {min(both)} is both enabled and disabled")
    enabled = frozenset(args.admission_control) or (plugins.KUBERNETES_DEFAULT | enable) - disable
    if refused := enabled & REFUSED_PLUGINS:
        _refuse(f"knarr does not implement the admission plugin {min(refused)}: {REMEDY}")
    if unknown := enabled - plugins.IMPLEMENTED - INERT_PLUGINS:
        _refuse(f"unknown admission plugin {min(unknown)}; choose from {', '.join(sorted(plugins.IMPLEMENTED))}")
    return enabled


def select_gates(settings: Iterable[str], switchable: Collection[str]) -> tuple[frozenset[str], list[str]]:
    """Parse ``--feature-gates``, and return the enabled gates and a list of warnings.

    Only gates in ``switchable`` can be enabled. Exit if a setting is malformed.
    """
    states = {}
    warnings = []
    for setting in settings:
        name, _, value = map(str.strip, setting.rpartition(":")[2].partition("="))
        if value.lower() not in (*BOOLEANS["true"], *BOOLEANS["false"]):
            _refuse(f"--feature-gates={setting} is not valid: write {name}=true or {name}=false")
        states[name] = value.lower() in BOOLEANS["true"]
        if name in ("AllAlpha", "AllBeta") and states[name]:
            warnings.append(f"--feature-gates={setting} turns on exactly these: {', '.join(sorted(switchable))}")
        elif name not in switchable:
            warnings.append(f"--feature-gates={setting} has no effect")
    default = states.get("AllAlpha") or states.get("AllBeta")
    return frozenset(name for name in switchable if states.get(name, default)), warnings


def select_controllers(text: str, known: Iterable[str]) -> set[str]:
    """Parse a comma-separated list of controller names. Raises ValueError for an unknown name.

    As in kube-controller-manager, ``*`` selects all controllers and ``-NAME`` excludes a controller. Hyphens within a
    name and the suffix ``-controller`` are ignored.
    """
    by_key = {_key(name): name for name in known}
    selected = set[str]()
    excluded = set[str]()
    for item in _items(text):
        if item == "*":
            selected.update(by_key.values())
        elif (name := by_key.get(_key(item))) is None:
            names = ", ".join(sorted(by_key.values()))
            raise ValueError(f"${CONTROLLERS_VARIABLE}: there is no controller {item!r}; choose from {names}")
        else:
            (excluded if item.startswith("-") else selected).add(name)
    return selected - excluded


def _key(name: str) -> str:
    return name.removesuffix("-controller").replace("-", "")
