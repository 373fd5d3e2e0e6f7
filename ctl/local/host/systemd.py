"""The systemd unit that starts a cluster when the host boots, and stops it when the host shuts down.

The main process of the unit is the supervisor. ``ctl.admin.service`` does all other work, in the unit's start and stop
commands. So systemd restarts the supervisor, and the supervisor restarts the components.

A rootless cluster has a unit of the user's systemd instead, which only runs these two commands.
"""

import json
import os
import re
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from knarr.ctl.lib.defaults import rootless_user
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.linux import procfs
from knarr.storage.files import replace_file

IS_USER_UNIT = bool(rootless_user())
CONFIG = Path(os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config"))  # noqa: PTH111 - Path may raise
UNITS = CONFIG / "systemd/user" if IS_USER_UNIT else Path("/etc/systemd/system")
RUNNING = Path("/run/systemd/system")
"""A directory that exists only if the host was booted with systemd. See sd_booted(3)."""
STOP_TIMEOUT_S = 15.0
"""How long the removal of a unit waits for that unit to stop."""

SERVICE_MODULE = "knarr.ctl.admin.service"
FORMER_MODULES = re.compile(r"(?<= -m )(knarr\.)?ctl\.(local|lab)\.service(?= )")
"""Matches the former names of ``SERVICE_MODULE``, which units installed by earlier releases may still contain."""
DOCKER_UNIT = "knarr-docker"
"""The name of the socket unit and the service unit that ``docker_socket.py`` installs."""

PYTHON_VARIABLES = ("PYTHONPATH", "LD_LIBRARY_PATH")
"""The environment variables that Python may need to find knarr and libpython."""
SAVED_VARIABLES = ("http_proxy", "https_proxy", "no_proxy", "all_proxy", "ssl_cert_file", "ssl_cert_dir")
"""Environment variables, in upper or lower case, that ``ctl up`` saves for the components at boot."""

UNIT = """\
[Unit]
Description=knarr cluster in {description}
Wants=network-online.target
After=network-online.target docker.service containerd.service firewalld.service ufw.service nftables.service
RequiresMountsFor={mounts}
ConditionPathExists={settings}
StartLimitIntervalSec=0

[Service]
Type=exec
{environment}ExecStart={supervisor}
ExecStartPost={start}
ExecStop={stop}
# Components outlive the supervisor, which may be killed and started again at any time.
KillMode=process
# The supervisor restarts a component that is killed for lack of memory. By default systemd would stop the cluster.
OOMPolicy=continue
Restart=on-failure
RestartSec=5
TimeoutStartSec=10min
TimeoutStopSec=3min
TasksMax=infinity

[Install]
WantedBy=multi-user.target
"""
USER_UNIT = """\
[Unit]
Description=knarr cluster in {description}
ConditionPathExists={settings}

[Service]
Type=oneshot
RemainAfterExit=yes
{environment}ExecStart={start}
ExecStop={stop}
TimeoutStartSec=10min
TimeoutStopSec=3min

[Install]
WantedBy=default.target
"""


def unit_name(layout: Layout) -> str:
    """Return the cluster's systemd unit name: ``knarr.service`` by default, or else derived from its directory."""
    if layout.is_default:
        return "knarr.service"
    path = str(layout.state_dir.absolute()).strip("/")
    return f"knarr-{''.join(map(_escape_byte, os.fsencode(path)))}.service"


def _escape_byte(byte: int) -> str:
    char = chr(byte)
    if char == "/":
        return "-"
    return char if char.isascii() and (char.isalnum() or char in ":_.") else f"\\x{byte:02x}"


def unit_text(layout: Layout, supervisor: Sequence[str], environment: Mapping[str, str] | None = None) -> str:
    """Return the cluster's systemd unit file, with PYTHONPATH and LD_LIBRARY_PATH copied from ``environment``."""
    state_dir = str(layout.state_dir.absolute())
    environment = environment or {}
    variables = [f"{name}={value}" for name, value in environment.items() if name in PYTHON_VARIABLES and value]
    if IS_USER_UNIT and layout.is_default:  # the user's systemd may lack a variable of the user's shell
        variables.append(f"XDG_DATA_HOME={layout.state_dir.parent}")
    return (USER_UNIT if IS_USER_UNIT else UNIT).format(
        description=state_dir.replace("%", "%%"),
        mounts=_quote(state_dir),
        # The value is the rest of the line, so it needs no quotes.
        settings=str(layout.settings.absolute()).replace("%", "%%"),
        environment="".join(f"Environment={_quote(variable)}\n" for variable in variables),
        supervisor=command(supervisor),
        start=command(action("start", layout)),
        stop=command(action("stop", layout)),
    )


def action(name: str, layout: Layout) -> list[str]:
    """Return the command line that runs an action of ``knarr.ctl.admin.service``, such as "start" or "stop"."""
    return [sys.executable, "-P", "-m", SERVICE_MODULE, name, str(layout.state_dir.absolute())]


def command(words: Sequence[str]) -> str:
    """Quote and join command-line arguments for use in a systemd unit file."""
    return " ".join(_quote(word.replace("$", "$$")) for word in words)


def _quote(word: str) -> str:
    """Quote a word for a unit file, so that blanks, quotes and specifiers have no special meaning."""
    word = word.replace("%", "%%").replace("\\", "\\\\").replace('"', '\\"')
    return f'"{word}"' if set(word) & set(" \t\"'\\;") else word


def is_installed(layout: Layout) -> bool:
    """Whether systemd starts the cluster at boot."""
    return (UNITS / unit_name(layout)).exists()


def is_current(layout: Layout, supervisor: Sequence[str]) -> bool:
    """Return whether the installed systemd unit points to this installation of knarr."""
    start = next(line for line in unit_text(layout, supervisor).splitlines() if line.startswith("ExecStart="))
    return f"\n{start}\n" in (UNITS / unit_name(layout)).read_text()


def update_module_names(layout: Layout) -> None:
    """Replace the former names of ``SERVICE_MODULE`` in the cluster's units. Raises LocalClusterError.

    The rest of each unit stays as it is, and a disabled unit stays disabled.
    """
    last_argument = f" {command([str(layout.state_dir.absolute())])}\n"
    for file in (UNITS / unit_name(layout), UNITS / f"{DOCKER_UNIT}.service"):
        try:
            text = file.read_text()
        except OSError:
            continue
        # There is only one Docker unit, and it may belong to another cluster.
        is_own = file.name == unit_name(layout) or last_argument in text
        if is_own and FORMER_MODULES.search(text):
            try:
                replace_file(file, FORMER_MODULES.sub(SERVICE_MODULE, text))
            except OSError as err:
                raise LocalClusterError(f"cannot update the systemd unit {file}: {err.strerror}") from err
            if RUNNING.is_dir():
                systemctl("daemon-reload")


def is_usable(layout: Layout) -> bool:
    """Whether systemd can start the supervisor now."""
    return not IS_USER_UNIT and RUNNING.is_dir() and is_installed(layout)


def install(layout: Layout, supervisor: Sequence[str]) -> None:
    """Install and enable the unit. Raises LocalClusterError if this host has no systemd."""
    if not RUNNING.is_dir():
        raise LocalClusterError(
            "--boot needs systemd, which is not running here: configure this host's init to run 'ctl up'"
        )
    name = unit_name(layout)
    text = unit_text(layout, supervisor, os.environ)
    file = UNITS / name
    if not file.exists() or file.read_text() != text:
        UNITS.mkdir(parents=True, exist_ok=True)
        replace_file(file, text)
        systemctl("daemon-reload")
    systemctl("enable", "--quiet", name)


def remove(layout: Layout) -> bool:
    """Remove the systemd unit, and return whether it was installed. Call this after the supervisor has stopped."""
    if not is_installed(layout):
        return False
    name = unit_name(layout)
    if is_usable(layout):
        _stop_for_removal(name)
    systemctl("disable", "--quiet", name)
    (UNITS / name).unlink()
    if RUNNING.is_dir():
        systemctl("daemon-reload")
        if IS_USER_UNIT:  # only now, since without its file it has no stop command
            with suppress(LocalClusterError):  # it was inactive, so systemd has unloaded it
                _stop_for_removal(name)
    return True


def _stop_for_removal(name: str) -> None:
    """Stop a unit, but wait only for a limited time. Raises LocalClusterError.

    If the unit was already stopping, its stop command may be waiting for the cluster's lock, which the caller holds.
    """
    with suppress(subprocess.TimeoutExpired):  # systemd goes on without its client
        systemctl("stop", name, timeout_s=STOP_TIMEOUT_S)


def set_user_unit(layout: Layout, is_active: bool) -> None:
    """Start or stop a rootless cluster's systemd unit, if one is installed. Raises LocalClusterError.

    The caller must not hold the cluster's lock, because the unit's commands acquire it.
    """
    if IS_USER_UNIT and RUNNING.is_dir() and is_installed(layout):
        systemctl("start" if is_active else "stop", unit_name(layout))


def start(layout: Layout) -> None:
    """Have systemd start the supervisor, without waiting for it. Raises LocalClusterError."""
    update_module_names(layout)
    systemctl("start", "--no-block", unit_name(layout))


def contains_process(layout: Layout, pid: int) -> bool:
    """Whether a process belongs to the cluster's unit."""
    try:
        return any(path.endswith(f"/{unit_name(layout)}") for path in procfs.cgroups(pid).values())
    except OSError:
        return False


def systemctl(*words: str, timeout_s: float | None = None) -> None:
    """Run a command of the system's or the user's systemd. Raises LocalClusterError, TimeoutExpired."""
    words = ("--user", *words) if IS_USER_UNIT else words
    try:
        result = subprocess.run(["systemctl", *words], capture_output=True, text=True, check=False, timeout=timeout_s)
    except FileNotFoundError as err:
        raise LocalClusterError("systemctl was not found; it is needed to manage the cluster's systemd unit") from err
    if result.returncode:
        raise LocalClusterError(
            f"systemctl {' '.join(words)}: {result.stderr.strip() or f'exit code {result.returncode}'}"
        )


def write_environment(layout: Layout, variables: Mapping[str, str]) -> None:
    """Save the proxy and CA variables for use at boot. The file is private, because it may contain a password."""
    saved = {name: value for name, value in variables.items() if name.lower() in SAVED_VARIABLES}
    replace_file(layout.environment, json.dumps(saved, indent=2) + "\n", 0o600)


def read_environment(layout: Layout) -> dict[str, str]:
    """Read the environment variables saved for boot, or return an empty dict if the file is missing or damaged."""
    try:
        return {str(name): str(value) for name, value in json.loads(layout.environment.read_text()).items()}
    except OSError, ValueError, AttributeError:
        return {}
