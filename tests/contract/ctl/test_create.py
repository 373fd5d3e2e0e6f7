"""``ctl create`` builds the same objects from its flags as kubectl. Neither needs a cluster for that."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from knarr.ctl.main import run

KUBECTL = shutil.which("kubectl", path=f"{Path(sys.executable).parent}:{os.environ.get('PATH', '')}")
pytestmark = pytest.mark.skipif(KUBECTL is None, reason="kubectl is not installed")

LINES = """
    namespace team
    serviceaccount robot
    configmap settings --from-literal=level=debug --from-literal=quoted='x=y' --from-file=app.conf --from-file=raw=raw
    configmap settings --from-file=.
    configmap settings --from-env-file=app.env
    secret generic db --from-literal=password=hunter2 --type=example.com/login
    secret docker-registry hub --docker-username=me --docker-password=secret --docker-email=me@example.com
    quota team --hard=pods=10,requests.cpu=4 --scopes=BestEffort
    priorityclass high --value=1000 --description=first --global-default --preemption-policy=Never
    priorityclass low --value=-5
    poddisruptionbudget web --selector=app=web --min-available=1
    poddisruptionbudget web --selector=app=web,tier=front --max-unavailable=50%
    deployment web --image=registry.example/team/nginx:1 --image=b/redis@sha256:aaa --replicas=2 --port=80
    deployment web --image=nginx --port=80 -- sh -c date
    job pi --image=pi -- pi 100
    cronjob tick --image=busybox --schedule=@hourly --restart=Never -- date
    service clusterip web --tcp=80:8080 --tcp=443
    service clusterip web --clusterip=None
    service nodeport web --tcp=80:http --node-port=30001
    service loadbalancer web --tcp=80
    service externalname web --external-name=example.com
    clusterrole metrics --verb=get --non-resource-url=/metrics
    rolebinding read --role=reader --user=ann --group=staff --serviceaccount=team:robot
    rolebinding read --clusterrole=view --user=ann
    clusterrolebinding read --clusterrole=view --serviceaccount=team:robot
    ingress web --rule=example.com/shop*=shop:80,tls=cert --rule=example.com/=web:http --class=nginx --annotation=a=b
    ingress web --default-backend=web:80 --rule=/x=web:80 --rule=example.com/=web:80,tls
"""


def drop_empty(value: Any) -> Any:
    """Remove empty values, which kubectl sometimes includes."""
    if isinstance(value, list):
        return [drop_empty(item) for item in value]
    if not isinstance(value, dict):
        return value
    inside = {key: drop_empty(item) for key, item in value.items()}
    return {key: item for key, item in inside.items() if item not in ({}, [], None, "", 0)}


@pytest.mark.parametrize("line", [line.strip() for line in LINES.strip().splitlines()])
def test_ctl_create_builds_the_same_objects_as_kubectl(
    line: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "app.conf").write_text("a = b\n")
    (tmp_path / "app.env").write_text("# a comment\nONE=1\n\nTWO=2=3\n")
    (tmp_path / "raw").write_bytes(b"\xff\x00")
    monkeypatch.chdir(tmp_path)
    flags, *command = line.split(" -- ")
    args = [*flags.split(), "--dry-run=client", "-o=json", *(["--", *command[0].split()] if command else [])]
    environment = {**os.environ, "KUBECONFIG": "/dev/null"}
    reference = subprocess.run([str(KUBECTL), "create", *args], env=environment, capture_output=True, text=True)
    assert reference.returncode == 0, reference.stderr
    run([f"--state-dir={tmp_path}/none", "create", *args])
    assert drop_empty(json.loads(capfd.readouterr().out)) == drop_empty(json.loads(reference.stdout))


TEMPLATES = r"""
    {{.kind}} {{.metadata.nothing}} {{.metadata.no.such}} {{index .metadata.labels "none"}}\n{{"\n"}}
    {{range .spec.template.spec.containers}}{{.name}} {{.image}}{{"\n"}}{{else}}none{{end}}
    {{$name := .metadata.name}}{{range $key, $value := .metadata.labels}}{{$key}}={{$value}} {{$name}}{{end}}
    {{$sep := ""}}{{range .spec.template.spec.containers}}{{$sep}}{{.name}}{{$sep = ", "}}{{end}}
    {{if exists . "metadata" "labels" "app"}}yes{{end}} {{if exists . "metadata" "none"}}yes{{end}}
    {{with $x := .spec.selector.matchLabels}}{{$x.app}}{{.app}}{{end}} {{"aGk=" | base64decode}}
    {{printf "%-12s|%v" .metadata.name .spec.replicas}} {{.metadata.labels}} {{print "a" "b"}} {{len .metadata.labels}}
    {{printf "%q %+q %#q %x % X %.1s %5s|%-5s|%05s %T %#v" "a\"\n\x01é\u200b" "é" "a" "é" "ab" "éa" "é" "é" "é" "" "a"}}
    {{$n := .spec.replicas}}{{printf "%d %+d %03d %-3d| %.2d %b %#o %#x %X %U %T %s %f" $n $n -2 2 2 5 8 255 255 65 $n $n $n}}
    {{printf "%c %q %t %v %.2f %8.3f %e %g %v %v %v %06.1f" 65 'é' true 1.0 .125 -1.5 12.5 1e6 1e21 1e5 1e-5 -2.5}}
    {{printf "%q %s %d %#v %5v" .metadata.labels .spec.selector .metadata.labels .metadata.labels .metadata.labels}}
    {{printf "%[2]s %[1]s %s" "a" "b"}} {{printf "%*d|%.*f" 4 1 1 2.55}} {{printf "%s %d%%" "a"}} {{printf "%" "a" true}}
    {{printf "%v %s" .none .none}} {{print .none}} {{print 1 2 "a" 3 true nil}} {{println 1 "a"}} {{html .none}}
    {{urlquery "a b&c/é~*" 1}} {{"<a href='x'>&\"" | html}} {{js "a'\"\\<=é\n"}} {{.kind | urlquery}}
    {{len "é"}} {{index "a" 0}} {{slice "éab" 2}} {{slice .spec.template.spec.containers 1 1}} {{0x1f}} {{017}} {{1_0}}
    {{and .none (index .none 1)}} {{or 0 "" "x" (len 1)}} {{and 1 2}} {{not 0}} {{eq 1 2 1}} {{lt "a" "b"}} {{ge 1.5 2.0}}
    {{range $i := 5}}{{if eq $i 1}}{{continue}}{{else if eq $i 3}}{{break}}{{end}}{{$i}}{{end}}{{range 0}}{{else}}0{{end}}
    {{define "t"}}<{{.}}{{$}}>{{end}}{{template "t" .kind}}{{template "t"}}{{block "b" 1}}{{.}}{{end}}
    {{with .none}}a{{else with .kind}}{{.}}{{end}} {{"}}" -}}  {{- /* }} */ -}}  {{-3}} {{"a:=b"}}{{if "x:=y"}}!{{end}}
    {{$x := 1}}{{if true}}{{$x := 2}}{{$x}}{{end}}{{$x}}{{range $x = .metadata.labels}}{{end}}{{$x}}
"""  # noqa: E501


@pytest.mark.parametrize("template", [line.strip() for line in TEMPLATES.strip().splitlines()])
def test_a_go_template_renders_as_in_kubectl(template: str, tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "template").write_text(template)
    args = ["create", "deployment", "web", "--image=a/b", "--image=c", "--replicas=2", "--dry-run=client"]
    reference = subprocess.run([str(KUBECTL), *args, f"-o=go-template={template}"], capture_output=True, text=True)
    assert reference.returncode == 0, reference.stderr
    for form in (f"go-template={template}", f"go-template-file={tmp_path}/template"):
        run([f"--state-dir={tmp_path}/none", *args, f"-o={form}"])
        assert capfd.readouterr().out == reference.stdout


FORMS = (
    "-o=kyaml",
    "-o=yaml",
    "-o=name",
    "-o=jsonpath-as-json={.data}{.kind}",
    "-o=template={{.kind}}",
    "-o=jsonpath --template={.kind}",
    "--template={{.kind}}",
)


@pytest.mark.parametrize("form", FORMS)
def test_each_output_format_is_the_same_as_in_kubectl(
    form: str, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    texts = ["a.b=yes", "1=tab\tx", "n=no", 'true=a\n b\\n"q"é\n', "last=a\n\nb"]
    args = ["create", "configmap", "app", *(f"--from-literal={text}" for text in texts), "--dry-run=client"]
    reference = subprocess.run([str(KUBECTL), *args, *form.split()], capture_output=True, text=True)
    assert reference.returncode == 0, reference.stderr
    run([f"--state-dir={tmp_path}/none", *args, *form.split()])
    output = capfd.readouterr().out
    assert sorted(output.splitlines()) == sorted(reference.stdout.splitlines())  # kubectl sometimes puts the kind first


def test_save_config_stores_the_manifest_in_the_object(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    args = ["create", "configmap", "app", "--from-literal=a=b", "--dry-run=client", "--save-config", "-o=json"]
    run([f"--state-dir={tmp_path}/none", *args])
    [text] = json.loads(capfd.readouterr().out)["metadata"]["annotations"].values()
    assert json.loads(text)["data"] == {"a": "b"}
