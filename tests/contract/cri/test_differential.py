"""Differential test: the same random calls to containerd and cri_runtime must get the same responses.

Each run uses one seed. IDs are replaced by the names that this test assigns, and timestamps by whether they are set.
Fields that containerd 1.6 does not support are omitted, and errors are compared only by the codes that CRI clients
distinguish. A mismatch prints the seed, the call and both responses. ``KNARR_CRI_SEEDS`` sets the number of seeds.
"""

import os
import random
from pathlib import Path
from typing import Any

import grpc
import pytest
from google.protobuf.json_format import MessageToDict
from support.seeds import chosen_seeds

from knarr.protos.cri import runtime_pb2 as cri

pytestmark = [pytest.mark.root, pytest.mark.xdist_group("cri-containerd")]

SEEDS = int(os.environ.get("KNARR_CRI_SEEDS", "1"))
"""More for a long run; each is so many calls:"""
CALLS = 50

LONG_RUNNING = ["sleep", "1000"]
SHORT_LIVED = [["true"], ["sh", "-c", "echo out; echo err >&2; exit 3"], ["no-such-program"]]

DISTINCT_CODES = {grpc.StatusCode.NOT_FOUND, grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.UNIMPLEMENTED}
DIFFERS = {  # (rpc, our response, containerd's): reason
    ("StopContainer", "done", "NOT_FOUND"): "CRI wants success when there is nothing to stop",
    ("StopPodSandbox", "done", "NOT_FOUND"): "likewise",
    ("CreateContainer", "refused", "NOT_FOUND"): "it misses the process of a stopped pod",
    ("CreateContainer", "NOT_FOUND", "refused"): "of two mistakes it names the other",
    ("UpdateContainerResources", "refused", "done"): "no limit holds for what has exited; CRI-O refuses too",
}
IGNORED_FIELDS = {
    "image",
    "image_id",
    "image_ref",
    "stop_signal",
    "user",
    "timestamp",
    "containers_statuses",
    "message",
}
IGNORED_FIELDS |= {"resources"}  # see DIFFERS
PRESENT = {"created_at", "started_at", "finished_at", "ip", "log_path"}


class Calls:
    """Generates random calls. They refer to pods and containers by name; each runtime has its own IDs for them."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.pods: list[str] = []
        self.containers: dict[str, str] = {}
        """The pod of each."""
        self.stopped: set[str] = set()

    def next(self) -> tuple[str, dict[str, Any]]:
        """The name of an rpc and the fields of a request for it."""
        kinds = [self.create] * 6 + [self.start] * 8 + [self.of_container] * 10 + [self.execute] * 4 + [self.update] * 2
        kinds += [self.run_pod] * 2 + [self.of_pod] * 4 + [self.query] * 6
        return self.random.choice(kinds if self.pods else [self.run_pod])()

    def run_pod(self) -> tuple[str, dict[str, Any]]:
        self.pods.append(f"pod {len(self.pods)}")
        attempt = self.random.randrange(3)
        metadata = {"name": "p", "namespace": "n", "uid": f"u{attempt}", "attempt": attempt}
        config = {"metadata": metadata, "labels": self.labels(), "annotations": self.labels(), "hostname": "host"}
        return "RunPodSandbox", {"config": config}

    def create(self) -> tuple[str, dict[str, Any]]:
        pod = self.named(self.pods)
        command = self.random.choice([LONG_RUNNING, LONG_RUNNING, *SHORT_LIVED])
        name = f"{'server' if command == LONG_RUNNING else 'task'} {len(self.containers)}"
        self.containers[name] = pod.removesuffix("…")
        config = {
            "metadata": {"name": self.random.choice("ab"), "attempt": self.random.randrange(2)},
            "image": {"image": "contract:1" if self.random.random() < 0.9 else "no-such-image"},
            "command": command,
            "labels": self.labels(),
            "annotations": self.labels(),
            "log_path": f"{name}.log",
        }
        return "CreateContainer", {"pod_sandbox_id": pod, "config": config}

    def start(self) -> tuple[str, dict[str, Any]]:
        """Not in a stopped pod: containerd calls such a container EXITED, ours stays CREATED."""
        names = [name for name, pod in self.containers.items() if pod not in self.stopped]
        return "StartContainer", {"container_id": self.named(names)}

    def of_container(self) -> tuple[str, dict[str, Any]]:
        rpc = self.random.choice(["StopContainer", "RemoveContainer", "ContainerStatus", "ContainerStatus"])
        return rpc, {"container_id": self.named(list(self.containers))}

    def execute(self) -> tuple[str, dict[str, Any]]:
        request = {"cmd": self.random.choice(SHORT_LIVED), "timeout": self.random.choice([0, 30])}
        return "ExecSync", {"container_id": self.named(list(self.containers)), **request}

    def update(self) -> tuple[str, dict[str, Any]]:
        linux = {"cpu_shares": self.random.choice([0, 512]), "cpu_quota": self.random.choice([0, 50_000])}
        return "UpdateContainerResources", {"container_id": self.named(list(self.containers)), "linux": linux}

    def of_pod(self) -> tuple[str, dict[str, Any]]:
        rpc = self.random.choice(["StopPodSandbox", "RemovePodSandbox", "PodSandboxStatus", "PodSandboxStatus"])
        pod = self.named(self.pods)
        if rpc != "PodSandboxStatus":
            self.stopped.add(pod.removesuffix("…"))
        return rpc, {"pod_sandbox_id": pod}

    def query(self) -> tuple[str, dict[str, Any]]:
        containers = self.random.random() < 0.7
        list_filter: dict[str, Any] = {"label_selector": self.labels()}
        if self.random.random() < 0.3:
            list_filter["id"] = self.named(list(self.containers) if containers else self.pods)
        if self.random.random() < 0.3:
            list_filter["state"] = {"state": self.random.randrange(4 if containers else 2)}
        if self.random.random() < 0.3 and containers:
            list_filter["pod_sandbox_id"] = self.named(self.pods)
        return "ListContainers" if containers else "ListPodSandbox", {"filter": list_filter}

    def labels(self) -> dict[str, str]:
        return {name: self.random.choice("12") for name in "xy" if self.random.random() < 0.3}

    def named(self, names: list[str]) -> str:
        """Pick a name: usually a recent one, sometimes (``…``) by ID prefix, or one that does not exist."""
        if not names or self.random.random() < 0.05:
            return "0" * 64
        return self.random.choice(names[-3:]) + self.random.choice(["", "", "", "…"])


class Side:
    """One of the two runtimes, with its mapping from names to IDs."""

    def __init__(self, runtime: Any, logs: Path) -> None:
        self.runtime = runtime
        self.logs = logs
        self.ids: dict[str, str] = {}
        self.configs: dict[str, cri.PodSandboxConfig] = {}

    def response_to(self, rpc: str, fields: dict[str, Any], label: str) -> Any:
        """Return the response as plain data with names for IDs, or the error. ``label`` names the new object."""
        request = getattr(cri, f"{rpc}Request")(**replace_names(fields, self.ids))
        if rpc == "RunPodSandbox":
            request.config.log_directory = str(self.logs / label)
            request.config.linux.cgroup_parent = f"/{self.runtime.tag}"
            self.configs[label] = request.config
        if rpc == "CreateContainer":
            last = next(reversed(self.configs.values()))  # without any containerd crashes
            request.sandbox_config.CopyFrom(self.configs.get(fields["pod_sandbox_id"].removesuffix("…"), last))
        try:
            response = getattr(self.runtime.cri, rpc)(request, timeout=60)
        except grpc.RpcError as err:
            return err.code().name if err.code() in DISTINCT_CODES else "refused"
        if fields.get("container_id", "").startswith("task") and rpc == "StartContainer":
            self.runtime.exited(request.container_id)
        if rpc in ("RunPodSandbox", "CreateContainer"):
            (full,) = (value for _, value in response.ListFields())
            self.ids |= {label: full, f"{label}…": full[:13]}
        names = {full: name for name, full in self.ids.items()}
        return normalize(replace_names(MessageToDict(response, preserving_proto_field_name=True), names)) or "done"

    def outputs(self) -> dict[str, list[str]]:
        """Return the containers' output by log name, ignoring timestamps and the order between streams."""
        files = self.logs.rglob("*.log")
        return {path.name: sorted(line.split(" ", 1)[1] for line in path.read_text().splitlines()) for path in files}


def replace_names(value: Any, names: dict[str, str]) -> Any:
    """``value`` with every string that is in ``names`` replaced."""
    if isinstance(value, dict):
        return {key: replace_names(item, names) for key, item in value.items()}
    if isinstance(value, list):
        return [replace_names(item, names) for item in value]
    return names.get(value, value) if isinstance(value, str) else value


def normalize(value: Any) -> Any:
    """Remove the fields that may differ, and sort lists."""
    if isinstance(value, dict):
        return {key: key in PRESENT or normalize(item) for key, item in value.items() if key not in IGNORED_FIELDS}
    return sorted(map(normalize, value), key=repr) if isinstance(value, list) else value


@pytest.mark.parametrize("seed", chosen_seeds(range(SEEDS)))
def test_every_response_matches_containerd(knarr: Any, containerd: Any, tmp_path: Path, seed: int) -> None:
    calls = Calls(seed)
    actual_side = Side(knarr, tmp_path / "ours")
    reference_side = Side(containerd, tmp_path / "theirs")
    try:
        for step in range(CALLS):
            rpc, fields = calls.next()
            new_id = calls.pods[-1] if rpc == "RunPodSandbox" else next(reversed(calls.containers), "")
            expected, actual = (side.response_to(rpc, fields, new_id) for side in (reference_side, actual_side))
            if actual != expected and (rpc, str(actual), str(expected)) not in DIFFERS:
                pytest.fail(f"seed {seed}, step {step}: {rpc} {fields}\nours:       {actual}\ncontainerd: {expected}")
        assert actual_side.outputs() == reference_side.outputs()
    finally:
        for side in (actual_side, reference_side):
            side.runtime.remove_all()
