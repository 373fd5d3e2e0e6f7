"""A container's specification, as the daemon writes it."""

from typing import Any


def specification(place: str) -> dict[str, Any]:
    """A container whose files are below the given directory, and whose program does not exist."""
    files = ("hostname", "hosts", "resolv.conf")
    return {
        "container": "",
        "pid": "container",
        "target": "",
        "oom_score_adj": 0,
        "privileged": False,
        "lower": [f"{place}/lower"],
        "upper": f"{place}/upper",
        "work": f"{place}/work",
        "mounts": [
            {"source": f"{place}/file", "target": f"/etc/{name}", "readonly": "", "propagation": "private"}
            for name in files
        ],
        "volumes": [],
        "devices": [],
        "userns": None,
        "shm": f"{place}/shm",
        "cgroup_mounts": [],
        "masked": ["/proc/kcore", "/proc/keys", "/proc/timer_list", "/sys/firmware"],
        "readonly": ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys"],
        "readonly_rootfs": False,
        "tty": False,
        "stdin": False,
        "stdin_once": False,
        "init": False,
        "log_path": f"{place}/log",
        "log_limits": [],
        "cgroup": {"directory": "", "tasks": [], "oom_file": ""},
        "process": {
            "args": ["/none"],
            "env": [],
            "cwd": "/",
            "uid": 0,
            "gid": 0,
            "groups": [],
            "rlimits": [],
            "seccomp": "",
            "no_new_privs": False,
            "apparmor": "",
            **dict.fromkeys(("bounding", "effective", "permitted", "inheritable", "ambient"), 0),
        },
    }
