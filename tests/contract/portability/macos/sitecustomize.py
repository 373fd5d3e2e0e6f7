"""An imitation of macOS: with this directory in PYTHONPATH, Python lacks the features of Linux that a Mac lacks."""

import _socket
import ctypes.util  # noqa: F401 - modules that branch on the platform must see the real one
import errno
import os
import select
import selectors
import signal
import socket
import subprocess  # noqa: F401
import sys
import sysconfig
import time
import urllib.request  # noqa: F401

import knarr.linux.compat  # noqa: F401 - it calls the real libc, and so needs the flags of the real platform

LINUX_PREFIXES = (
    *("pidfd_", "memfd_", "eventfd", "epoll", "posix_fa", "sched_get", "sched_set", "fdatasync", "pipe2", "splice"),
    *("waitid", "O_PATH", "RWF_", "POLLRDHUP", "CLOCK_BOOTTIME", "AF_NETLINK", "SO_PEERCRED"),
    *("getxattr", "setxattr", "listxattr", "removexattr", "mknod", "copy_file_range"),
    *("SOCK_SEQPACKET", "SOCK_CLOEXEC", "SOCK_NONBLOCK", "TCP_KEEPIDLE", "TCP_USER_TIMEOUT", "TCP_QUICKACK"),
)


def refuse_linux_features(event: str, args: tuple) -> None:
    match event, args:
        case "open" | "os.listdir" | "os.scandir", (path, *_) if str(path).startswith(("/proc", "/sys/")):
            raise FileNotFoundError(errno.ENOENT, "macOS has no such file", path)
        case "ctypes.dlsym", (_, "umount2" | "unshare" | "setns" | "prctl" | "malloc_trim" as name):
            raise AttributeError(f"macOS has no {name}")
        case "socket.bind" | "socket.connect", (_, str(path)) if path.startswith("\0"):
            raise FileNotFoundError(errno.ENOENT, "macOS has no abstract sockets")
        case "socket.bind" | "socket.connect", (_, (str(host), _)) if host.startswith("127.") and host != "127.0.0.1":
            raise OSError(errno.EADDRNOTAVAIL, "macOS has one loopback address")


sysconfig.get_config_vars()
for module in (os, select, signal, socket, _socket, time):
    for attribute in dir(module):
        if attribute.startswith(LINUX_PREFIXES):
            delattr(module, attribute)
os.process_cpu_count = os.cpu_count  # as on a system without sched_getaffinity
selectors.DefaultSelector = selectors.PollSelector
sys.platform = "darwin"
sys.addaudithook(refuse_linux_features)
