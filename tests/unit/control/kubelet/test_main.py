"""Kubelet startup."""

import argparse
import json
from pathlib import Path

import grpc
import pytest
from support.clocks import run_in_virtual_time

from knarr.control.kubelet.cri.runtime import Runtime, RuntimeCallError
from knarr.control.kubelet.main import _wait_for_runtime, add_arguments, find_policy_obstacle, prepare, read_dns
from knarr.linux import bridges, ptrace_mode, resolver
from knarr.protos.cri import runtime_pb2 as cri


@pytest.mark.parametrize(("is_ptrace", "expected"), [(False, "no br_netfilter"), (True, "")])
def test_only_a_node_with_namespaces_needs_a_kernel_module_for_policies(
    monkeypatch: pytest.MonkeyPatch, is_ptrace: bool, expected: str
) -> None:
    monkeypatch.setattr(bridges, "find_obstacle", lambda: "no br_netfilter")
    monkeypatch.setattr(ptrace_mode, "is_requested", lambda: is_ptrace)
    assert find_policy_obstacle() == expected


def test_pods_directories_are_for_root_only(tmp_path: Path) -> None:
    (tmp_path / "pods").mkdir(mode=0o755)  # created by an earlier version
    prepare(tmp_path)
    assert (tmp_path / "pods").stat().st_mode & 0o777 == 0o700
    assert (tmp_path / "plugins").is_dir() and (tmp_path / "plugins_registry").is_dir()


def test_resolv_conf_is_reread_for_each_pod(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    resolv_conf = tmp_path / "resolv.conf"
    upstream = tmp_path / "behind"
    monkeypatch.setattr(resolver, "UPSTREAM_FILES", (upstream,))
    parser = argparse.ArgumentParser()
    add_arguments(parser)
    args = parser.parse_args(["--node-name=n", f"--resolv-conf={resolv_conf}", "--cluster-dns=10.96.0.10"])
    assert read_dns(args).missing
    resolv_conf.write_text("nameserver 127.0.0.53\n")
    upstream.write_text("nameserver 192.0.2.1\n")
    dns = read_dns(args)
    assert (dns.servers, dns.cluster, dns.missing) == (("192.0.2.1",), ("10.96.0.10",), "")
    assert dns.shared is not None and dns.shared.servers == ("127.0.0.53",)
    args.host_netns = tmp_path / "netns"
    assert read_dns(args).shared is None, "127.0.0.53 is not in that namespace"
    upstream.write_text("nameserver 192.0.2.2\n")  # another network
    assert read_dns(args).servers == ("192.0.2.2",)


@pytest.mark.parametrize("failing", ["Version", "RuntimeConfig", "Status"])
def test_the_start_survives_a_restart_of_the_runtime(failing: str) -> None:
    settings = {
        "containerd": {"defaultRuntimeName": "runc", "runtimes": {"runc": {"options": {"SystemdCgroup": True}}}}
    }
    responses = {
        "Version": cri.VersionResponse(runtime_name="containerd"),
        "RuntimeConfig": cri.RuntimeConfigResponse(),
        "Status": cri.StatusResponse(info={"config": json.dumps(settings)}),
    }
    failures = {failing: RuntimeCallError(failing, grpc.StatusCode.UNAVAILABLE, "restarting")}

    class Restarting(Runtime):
        async def call(self, name, request, timeout_s):
            if name in failures:
                raise failures.pop(name)
            return responses[name]

    async def start():
        return await _wait_for_runtime(Restarting("unix:///unused"))

    assert run_in_virtual_time(start()) == (responses["Version"], True)
