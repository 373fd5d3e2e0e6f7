"""Implements ``docker info`` and ``docker version``."""

import json
from typing import Any

from knarr.containers.docker_versions import BUILDX_VERSION, COMPOSE_VERSION, DOCKER_VERSION
from knarr.ctl.client.context import Context
from knarr.ctl.client.engine.api import API_VERSION, Client
from knarr.ctl.docker.command import engine_command, with_template
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.printing.go_template import render
from knarr.formats.units import human_size

INFO = """\
Client:
 Version:    {{.ClientInfo.Version}}
 Context:    {{.ClientInfo.Context}}
 Debug Mode: false
 Plugins:
{{- range .ClientInfo.Plugins}}
  {{.Name}}: {{.ShortDescription}} ({{.Vendor}})
    Version:  {{.Version}}
{{- end}}

Server:
 Containers: {{.Containers}}
  Running: {{.ContainersRunning}}
  Paused: {{.ContainersPaused}}
  Stopped: {{.ContainersStopped}}
 Images: {{.Images}}
 Server Version: {{.ServerVersion}}
 Storage Driver: {{.Driver}}
{{- range .DriverStatus}}
  {{index . 0}}: {{index . 1}}
{{- end}}
 Logging Driver: {{.LoggingDriver}}
 Cgroup Driver: {{.CgroupDriver}}
 Cgroup Version: {{.CgroupVersion}}
 Plugins:
  Volume: {{join .Plugins.Volume " "}}
  Network: {{join .Plugins.Network " "}}
  Log: {{join .Plugins.Log " "}}
 Swarm: {{.Swarm.LocalNodeState}}
 Runtimes:{{range $name, $_ := .Runtimes}} {{$name}}{{end}}
 Default Runtime: {{.DefaultRuntime}}
 Security Options:
{{- range .SecurityOptions}}{{range split . ","}}{{$pair := split . "="}}
  {{if ne (index $pair 0) "name"}} {{title (index $pair 0)}}: {{end}}{{index $pair 1}}
{{- end}}{{end}}
 Kernel Version: {{.KernelVersion}}
 Operating System: {{.OperatingSystem}}
 OSType: {{.OSType}}
 Architecture: {{.Architecture}}
 CPUs: {{.NCPU}}
 Total Memory: {{.Memory}}
 Name: {{.Name}}
 ID: {{.ID}}
 Docker Root Dir: {{.DockerRootDir}}
 Debug Mode: {{.Debug}}
 Experimental: {{.ExperimentalBuild}}
 Insecure Registries:
{{- range .RegistryConfig.InsecureRegistryCIDRs}}
  {{.}}
{{- end}}
 Live Restore Enabled: {{.LiveRestoreEnabled}}
"""
VERSION = """\
Client:
 Version:           {{.Client.Version}}
 API version:       {{.Client.APIVersion}}
 OS/Arch:           {{.Client.Os}}/{{.Client.Arch}}
 Context:           {{.Client.Context}}

Server: {{.Server.Platform.Name}}
 Engine:
  Version:          {{.Server.Version}}
  API version:      {{.Server.APIVersion}} (minimum version {{.Server.MinAPIVersion}})
  Go version:       {{.Server.GoVersion}}
  Git commit:       {{.Server.GitCommit}}
  OS/Arch:          {{.Server.Os}}/{{.Server.Arch}}
{{- range .Server.Components}}{{if ne .Name "Engine"}}
 {{.Name}}:
  Version:          {{.Version}}
{{- end}}{{end}}"""


@engine_command("info", with_context=True)
@with_template
def info(client: Client, context: Context, form: str) -> None:
    """Display information about the engine and the host."""
    plugins = [
        {"Name": name.lower(), "ShortDescription": f"Docker {name}", "Vendor": "knarr", "Version": f"v{number}"}
        for name, number in (("Buildx", BUILDX_VERSION), ("Compose", COMPOSE_VERSION))
    ]
    document = client.get("/info") | {"ClientInfo": {**_client(context), "Debug": False, "Plugins": plugins}}
    has_layout = not form and context.program.prints_docker_summaries
    memory = {"Memory": human_size(document["MemTotal"], binary=True)} if has_layout else {}
    _show(document | memory, INFO if has_layout else form)
    for warning in () if form else document.get("Warnings") or ():
        cli.echo(warning, err=True)


@engine_command("version", with_context=True)
@with_template
def version(client: Client, context: Context, form: str) -> None:
    """Show the versions of the client, of the engine and of its API."""
    server = client.get("/version")
    own = {**_client(context), "Os": server["Os"], "Arch": server["Arch"], "GitCommit": "knarr"}
    document = {"Client": own, "Server": {**server, "APIVersion": server["ApiVersion"]}}
    if context.program.prints_docker_summaries:
        _show(document, form or VERSION)
    else:
        _show(server | document, form)


def _client(context: Context) -> dict[str, str]:
    api = dict.fromkeys(("ApiVersion", "APIVersion", "DefaultAPIVersion"), API_VERSION)  # the JSON's and Go's names
    return {"Version": DOCKER_VERSION, **api, "Context": context.docker_context}


def _show(document: dict[str, Any], form: str) -> None:
    """Print a document as JSON or through a template. By default, print only its string and integer fields."""
    if form:
        cli.echo(json.dumps(document, ensure_ascii=False) if form == "json" else render(form, document))
        return
    for name, value in document.items():
        if type(value) in (str, int) and value != "":
            cli.echo(f"{name}: {value}")
