"""The Lima template's settings, and its scripts with substitutes for the programs that they run."""

import os
import subprocess
from pathlib import Path

import pytest
from guest import lima_template
from guest.lima import load_template

HOME = Path("/Users/dev")
RECORDER = """#!/bin/sh
echo "${0##*/} $*" >>"$HOME/calls"
case "${0##*/} $1" in
"$FAILING") exit 1 ;;
"python3 -m") mkdir -p "$4/bin" && cp "$0" "$4/bin/pip" && cp "$0" "$4/bin/uv" && touch "$4/bin/python3.15" ;;
"uv python") echo python3 ;;
"pip install") [ "$3" = uv ] || [ -f "$4" ] || (cd "$4" && find . ! -type d | sort >"$HOME/built") ;;
"ctl up") mkdir -p ~/.local/share/knarr && touch ~/.local/share/knarr/up.json ;;
"ctl config") echo kubeconfig ;;
esac
"""


class Machine:
    """A home directory, and programs that only record their arguments."""

    def __init__(self, home: Path) -> None:
        self.home = home
        steps = {step["mode"]: step for step in load_template(HOME)["provision"]}
        programs = dict.fromkeys(("python3", "systemctl", "ctl"), RECORDER)
        programs |= {"knarr-install": steps["data"]["content"], "boot": steps["user"]["script"]}
        (home / "bin").mkdir()
        for name, text in programs.items():
            (home / "bin" / name).write_text(text)
            (home / "bin" / name).chmod(0o755)

    def boot(self, source: Path | str, failing: str = "") -> subprocess.CompletedProcess[str]:
        for name in ("calls", "kubeconfig"):
            (self.home / name).unlink(missing_ok=True)
        environment = {"HOME": self.home, "XDG_RUNTIME_DIR": self.home, "PARAM_source": source, "FAILING": failing}
        environment["PATH"] = f"{self.home}/bin:{os.defpath}"
        return subprocess.run(["boot"], env=environment, capture_output=True, text=True)

    @property
    def calls(self) -> str:
        return (self.home / "calls").read_text()


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    return Machine(tmp_path)


@pytest.fixture
def wheel(tmp_path: Path) -> Path:
    path = tmp_path / "knarr-0.5.0-py3-none-any.whl"
    path.touch()
    return path


def test_the_message_names_the_forwarded_socket_and_the_copied_kubeconfig() -> None:
    template = load_template(HOME)
    (socket,) = template["portForwards"]
    (kubeconfig,) = template["copyToHost"]
    assert f'DOCKER_HOST="unix://{socket["hostSocket"]}"' in template["message"]
    assert f'KUBECONFIG="{kubeconfig["host"]}"' in template["message"]
    page = (lima_template.TEMPLATE.parents[2] / "docs/start/macos.md").read_text().replace("$HOME", str(HOME))
    assert socket["hostSocket"] in page and kubeconfig["host"] in page


@pytest.mark.parametrize(
    ("old", "new"),
    [("  hostSocket:", "  hostIP: 0.0.0.0\n  hostSocket:"), ("mounts:", "networks: []\nmounts:"), (".UID", ".Dir")],
)
def test_a_field_or_variable_that_the_imitation_lacks_is_refused(old: str, new: str) -> None:
    text = lima_template.TEMPLATE.read_text().replace(old, new)
    with pytest.raises(ValueError, match=r"hostIP|networks|\.Dir"):
        lima_template.load(text, {"Home": "/home/dev", "UID": "501"}, {"Name": "knarr", "Dir": "/lima"})


def test_only_listeners_on_localhost_or_on_all_addresses_are_forwarded() -> None:
    sockets = [
        ("0100007F:0050", "0A"),
        ("00000000:0051", "0A"),
        (f"{'0' * 32}:0052", "0A"),
        (f"{'0' * 24}01000000:0053", "0A"),
        ("0100627F:0054", "0A"),  # 127.98.0.1
        ("0F05A8C0:0055", "0A"),  # 192.168.5.15
        ("0100007F:0056", "01"),  # a connection
        ("00000000:0016", "0A"),  # SSH
    ]
    table = "".join(f"  1: {address} 00000000:0000 {state} 0\n" for address, state in sockets)
    assert lima_template.forwarded_ports(table) == {80: "127.0.0.1", 81: "127.0.0.1", 82: "127.0.0.1", 83: "[::1]"}


def test_only_the_first_boot_installs_and_each_boot_starts_the_cluster(machine: Machine, wheel: Path) -> None:
    for is_first in (True, False):
        assert machine.boot(wheel).returncode == 0
        assert (f"--force-reinstall {wheel}\n" in machine.calls) == is_first
        assert ("ctl up --registry-port 0\n" if is_first else "ctl up\n") in machine.calls
        assert (machine.home / "kubeconfig").stat().st_mode & 0o777 == 0o600
        wheel.unlink(missing_ok=True)


@pytest.mark.parametrize("failing", ["python3 -m", "pip install", "ctl up", "ctl config"])
def test_a_failed_boot_leaves_no_kubeconfig_and_the_next_continues(machine: Machine, wheel: Path, failing: str) -> None:
    assert machine.boot(wheel, failing).returncode == 1 and not (machine.home / "kubeconfig").exists()
    assert machine.boot(wheel).returncode == 0
    assert ("pip install" in machine.calls) == (not failing.startswith("ctl"))


@pytest.mark.parametrize("source", ["", "knarr", "/missing/knarr-0.5.0-py3-none-any.whl", "/etc"])
def test_knarr_is_never_installed_by_name(machine: Machine, source: str) -> None:
    result = machine.boot(source)
    assert result.returncode == 1 and "--param source=PATH" in result.stderr
    assert not (machine.home / "calls").exists()


def test_a_clone_is_built_from_a_copy_without_the_environments_of_the_host(machine: Machine, tmp_path: Path) -> None:
    clone = tmp_path / "my clone"
    sources = ["cri_runtime/build/plan.py", "examples/shop/.dockerignore", "knarr/__init__.py", "pyproject.toml"]
    for name in (*sources, ".venv/a", "env/pyvenv.cfg", "env/lib/a", "build/a", "knarr/__pycache__/a", ".git/HEAD"):
        (clone / name).parent.mkdir(parents=True, exist_ok=True)
        (clone / name).touch()
    assert machine.boot(clone).returncode == 0
    assert (machine.home / "built").read_text().split() == [f"./{name}" for name in (".git", *sources)]
    copy = machine.calls.partition("--force-reinstall ")[2].splitlines()[0]
    assert not Path(copy).exists() and (clone / ".git/HEAD").exists()
