"""Extensions to crictl (diff, top, tree), and crictl's filters, templates and flags. On containerd and on knarr."""

import asyncio
import json
import re
import subprocess
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from knarr.ctl.crictl import extensions
from knarr.ctl.crictl.commands import cri
from knarr.ctl.crictl.extensions import Branch, draw
from knarr.ctl.crictl.image_filter import filter_images
from knarr.ctl.lib.errors import CtlError
from knarr.protos.cri import runtime_pb2

Ctl = Callable[..., Any]

CRICTL_FLAGS = """
attach --stdin -i --tls-ca --tls-cert --tls-key --tls-sni --tls-server-name --transport -r --tty -t
checkpoint --export -e
config --get --set --list
create --auth --cancel-timeout -T --creds --no-pull --pull-timeout --pt --username -u --with-pull
event --output -o --template
events --output -o --template
exec --ignore-errors -e --image --interactive -i --label --last -n --latest -l --name --parallel -x --pod -p --quiet -q
exec --state --sync -s --timeout --tls-ca --tls-cert --tls-key --tls-sni --transport -r --tty -t
imagefsinfo --output -o --template
images --digests --filter -f --no-trunc --output -o --pinned --quiet -q --verbose -v
image --quiet
img --quiet
info --output -o --quiet -q --template
inspect --all -a --image --label --last -n --latest -l --name --namespace --output -o --pod -p --quiet -q --state -s
inspect --template
inspecti --filter -f --name --output -o --quiet -q --template
inspectp --label --last -n --latest -l --name --namespace --output -o --quiet -q --state -s --template
logs --follow -f --limit-bytes --previous -p --reopen -r --since --stream -s --tail --timestamps -t
metricdescs --output -o
metricsp --output -o --watch -w
pods --id --label --last -n --latest -l --name --namespace --no-trunc --output -o --quiet -q --state -s --verbose -v
port-forward --tls-ca --tls-cert --tls-key --tls-sni --transport -r
ps --all -a --id --image --label --last -n --latest -l --name --namespace --no-trunc --output -o --pod -p --quiet -q
ps --resolve-image-path -r --state -s --verbose -v
pull --annotation -a --auth --creds --pod-config --pull-timeout --pt --username -u
rm --all -a --force -f --keep-logs -k
rmi --all -a --prune -q
rmp --all -a --force -f
run --auth --cancel-timeout -T --creds --no-pull --pull-timeout --pt --runtime -r --username -u --with-pull
runp --cancel-timeout -T --runtime -r
stats --all -a --id --label --output -o --pod -p --seconds -s --watch -w
statsp --id --label --output -o --seconds -s --watch -w
stop --all -a --timeout -t
update --cpu-period --cpu-quota --cpu-share --cpuset-cpus --cpuset-mems --memory --oom-score-adj
update-runtime-config --pod-cidr -p
"""
"""The flags of crictl 1.36; left out: Windows' flags."""


@pytest.mark.parametrize("line", CRICTL_FLAGS.strip().splitlines())
def test_every_flag_of_crictl_is_known(line: str) -> None:
    name, *flags = line.split()
    assert set(flags) <= {word for option in cri.find(name).parameters for word in option.names}


def image(name: str, *tags: str, digest: str = "") -> Any:
    digests = [f"{digest}@sha256:0"] if digest else []
    return SimpleNamespace(id=f"sha256:{name}", repo_tags=list(tags), repo_digests=digests)


def test_image_filters_apply_in_listing_order() -> None:
    images = [image("aa", digest="r/a"), image("bb", "r/b:1", digest="r/b"), image("cc", "r/c:1", digest="r/c")]
    assert filter_images(images, ["dangling=true"]) == images[:1]
    assert filter_images(images, ["dangling=false", "since=r/c:1"]) == images[1:2]
    assert filter_images(images, ["before=bb"]) == images[2:]
    assert filter_images(images, ["reference=/[ac]$"]) == [images[0], images[2]]
    with pytest.raises(CtlError, match="unknown filter"):
        filter_images(images, ["color=red"])


def test_a_tree_is_drawn_with_box_characters() -> None:
    lines = draw(Branch("pod", [Branch("a", [Branch("b"), Branch("c")]), Branch("d")]))
    assert list(lines) == ["pod", "├─ a", "│  ├─ b", "│  └─ c", "└─ d"]


@pytest.mark.root
@pytest.mark.needs("containerd")
@pytest.mark.xdist_group("ctl-cri")
def test_go_templates_of_statuses(ctl: Ctl, container: str, pod: str) -> None:
    template = "{{.status.metadata.name}} {{.status.state}}"
    assert ctl("inspect", "-o", "go-template", "--template", template, container).stdout == "main CONTAINER_RUNNING\n"
    assert ctl("inspectp", "--template", "{{.status.id}}", "-o", "go-template", pod).stdout.strip() == pod
    result = ctl("info", "-o", "go-template", "--template", "{{range .status.conditions}}{{.type}} {{end}}").stdout
    assert result.split()[:2] == ["RuntimeReady", "NetworkReady"]
    path = "{{range .status.imageFilesystems}}{{.fsId.mountpoint}}{{end}}"
    assert ctl("imagefsinfo", "-o", "go-template", "--template", path).stdout.startswith("/")


@pytest.mark.root
@pytest.mark.needs("containerd")
@pytest.mark.xdist_group("ctl-cri")
def test_diff_shows_what_was_written(ctl: Ctl, container: str) -> None:
    ctl("exec", "-s", container, "sh", "-c", "echo x > /added; touch /etc/more")
    ctl("exec", "-s", container, "python3", "-c", "import os; os.unlink('/bin/false')")
    lines = ctl("diff", container).stdout.splitlines()
    assert {"A /added", "A /etc/more", "C /etc", "D /bin/false"} <= set(lines)
    assert not [line for line in lines if line.split()[1].startswith(("/proc", "/sys", "/dev"))]
    assert {"kind": "A", "path": "/added"} in json.loads(ctl("diff", "-o", "json", container).stdout)["changes"]


@pytest.mark.root
@pytest.mark.needs("containerd")
@pytest.mark.xdist_group("ctl-cri")
def test_tree_shows_all_of_a_pod(ctl: Ctl, container: str, pod: str) -> None:
    output = ctl("tree", pod).stdout
    assert re.match(rf"pod default/web  {pod[:13]}  Ready  10\.\d+\.\d+\.\d+\n", output)
    assert re.search(rf"container main  {container[:13]}  Running", output)
    assert re.search(r"namespaces  .*\bnet:\d+", output)
    assert re.search(rf"cgroup  /\S*{container}\n", output)
    assert re.search(r"─ \d+  sleep 1000\n", output)


@pytest.mark.root
@pytest.mark.needs("containerd")
@pytest.mark.xdist_group("ctl-cri")
def test_top_shows_resource_usage(argv: list[str], container: str) -> None:
    command = [*argv, "top", "--once", "-d", "1.5"]
    header, *rows = subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()
    assert re.split(r"\s{2,}", header)[:4] == ["POD", "CONTAINER", "CPU %", "MEM"]
    (row,) = (row for row in rows if row.endswith(container[:13]))
    cells = re.split(r"\s{2,}", row)
    assert (cells[:2], int(cells[6]) >= 1) == (["web", "main"], True)


def test_tree_lists_no_host_processes_for_a_container_without_a_cgroup(monkeypatch: pytest.MonkeyPatch) -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:  # it shares the cgroup of this test
        info = {"info": json.dumps({"pid": process.pid})}
        response = runtime_pb2.ContainerStatusResponse(status={"id": "ab" * 32}, info=info)
        monkeypatch.setattr(extensions, "status_of", AsyncMock(return_value=response))
        output = "\n".join(draw(asyncio.run(extensions._container(None, "ab", {}))))
    assert re.findall(r"─ (\d+)  ", output) == [str(process.pid)]
    assert "cgroup  none" in output
