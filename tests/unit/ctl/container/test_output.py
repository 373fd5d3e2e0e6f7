"""Engine responses are rendered as docker renders them: templates, tables and lines."""

from typing import Any

import pytest

from knarr.ctl.client.engine.container_rows import name_of, ports_text
from knarr.ctl.client.engine.errors import DaemonError
from knarr.ctl.client.engine.streams import code_of_failed_start
from knarr.ctl.docker.container.copy import destination, split
from knarr.ctl.docker.container.stats import usage_row
from knarr.ctl.docker.events import event_text
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.printing import go_template
from knarr.ctl.lib.printing.docker_format import table
from knarr.ctl.lib.printing.docker_structs import render_document
from knarr.formats.text import reason

DOCUMENT = {
    "Name": "/web",
    "State": {"Running": True},
    "List": [{"A": 1}, {"A": 2}],
    "Map": {"b": "2", "a": "1"},
    "None": None,
}


@pytest.mark.parametrize(
    ("text", "out"),
    [
        ("{{.Name}}", "/web"),
        ("{{.State.Running}}", "true"),
        ("{{json .Map}}", '{"b":"2","a":"1"}'),
        ('{{index .Map "b"}}', "2"),
        ("{{range .List}}{{.A}},{{end}}", "1,2,"),
        ("{{range $k, $v := .Map}}{{$k}}={{$v}} {{end}}", "a=1 b=2 "),
        ("{{if .None}}yes{{else}}no{{end}}", "no"),
        ("{{if .State.Running}}up{{end}}", "up"),
        ("{{with .State}}{{.Running}}{{end}}", "true"),
        ("{{len .List}}\t{{upper .Name}}", "2\t/WEB"),
        ("{{(index .List 1).A}} {{(index (index .List 0) `A`)}}", "2 1"),
        ("{{if eq .Name `/db`}}db{{else if and .State.Running (gt (len .List) 1)}}up{{else}}down{{end}}", "up"),
        ('{{.Name | printf "%.3s"}} {{slice .Name 1 3}} {{slice .Name 2}}', "/we we eb"),
        ("{{(index .List 1}}", None),
        ("{{.Name}", None),
        ("{{.Name )}}", None),
        ("{{.Nope}}", None),
        ("{{range .List}}", None),
        ("{{nosuch .Name}}", None),
        ("{{range len .List}}{{.}}{{end}}", "01"),
        ("{{range .Name}}{{.}}{{end}}", None),
        ('{{.List | join " "}}', None),
        (r'{{index .Map "\d"}}', None),
    ],
)
def test_templates(text: str, out: str | None) -> None:
    if out is None:
        with pytest.raises(CtlError, match="template"):
            go_template.render(text, DOCUMENT)
    else:
        assert go_template.render(text, DOCUMENT) == out


@pytest.mark.parametrize(
    ("form", "text"),
    [  # as docker's client prints them
        (
            "{{.Config.Labels}} {{json .Config.Labels}} {{.Config.Labels.foo}} {{len .Config.Labels}}",
            "map[] null <no value> 0",
        ),
        (
            '{{index .Config.Labels "foo"}}.{{range .Config.Labels}}x{{end}}.{{if .Config.Labels}}x{{else}}no{{end}}',
            "..no",
        ),
        ("{{.Config.Entrypoint}} {{json .Config.Entrypoint}} {{.Config.Volumes}}", "[] null map[]"),
        ("{{.Config.Healthcheck}} {{json .Config.Healthcheck}}", "<nil> null"),
        ("{{.Config.User}}.{{.Config.WorkingDir}}.{{.Author}}", ".."),
        (
            '{{.ContainerConfig.Labels.a}} {{.ContainerConfig.Labels.b}} {{index .ContainerConfig.Labels "b"}}.',
            "1 <no value> .",
        ),
    ],
)
def test_fields_that_are_unset(form: str, text: str) -> None:
    document = {"Config": {}, "ContainerConfig": {"Labels": {"a": "1"}}}
    assert render_document(form, document, "Image") == text
    with pytest.raises(CtlError, match="there is no field Nosuch"):
        render_document("{{.Config.Nosuch}}", document, "Image")


def test_ports_with_another_number_on_the_host_come_last() -> None:
    ports = [
        {"PrivatePort": 9, "Type": "tcp"},
        {"IP": "127.0.0.1", "PublicPort": 53, "PrivatePort": 53, "Type": "udp"},
        {"IP": "::", "PublicPort": 8080, "PrivatePort": 80, "Type": "tcp"},
    ]
    assert ports_text(ports) == "9/tcp, 127.0.0.1:53->53/udp, [::]:8080->80/tcp"


def test_a_table_and_the_name_of_a_linked_container() -> None:
    assert table([["A", "NAME"], ["long enough", "x"]]) == "A             NAME\nlong enough   x\n"
    assert name_of({"Names": ["/a/b", "/database"]}) == "database"


def test_codes_of_programs_that_cannot_start() -> None:
    assert code_of_failed_start("cannot exec: no such program in $PATH: x") == 127
    assert code_of_failed_start("cannot exec: Permission denied: /etc") == 126
    assert code_of_failed_start("cannot mount: No space left on device") is None
    assert code_of_failed_start("network mine not found") is None


def test_formats_of_an_event() -> None:
    actor = {"ID": "ab", "Attributes": {"name": "web", "exitCode": "3"}}
    event = {"Type": "container", "Action": "die", "Actor": actor, "id": "ab", "time": 7, "timeNano": 7_000_000_012}
    assert event_text(event, "{{.ID}} {{.Action}} {{.Actor.Attributes.name}}") == "ab die web"
    timestamp, rest = event_text(event, "").split(" ", 1)
    assert ":07.000000012" in timestamp and rest == "container die ab (exitCode=3, name=web)"


def test_usage_is_the_difference_of_two_samples() -> None:
    def sample(second: int, cpu_ns: int) -> dict[str, Any]:
        return {
            "id": "a" * 64,
            "name": "web",
            "read": f"2026-01-31T12:00:0{second}.123456789Z",
            "cpu_stats": {"cpu_usage": {"total_usage": cpu_ns}},
            "memory_stats": {"usage": 3 << 20, "limit": 8 << 20, "stats": {"inactive_file": 1 << 20}},
            "networks": {"eth0": {"rx_bytes": 1000, "tx_bytes": 1}, "eth1": {"rx_bytes": 500, "tx_bytes": 2}},
            "blkio_stats": {"io_service_bytes_recursive": [{"op": "Write", "value": 7}]},
            "pids_stats": {"current": 2},
        }

    row = usage_row(sample(0, 10**9), sample(2, 2 * 10**9))
    cells = [row[name] for name in ("CPUPerc", "MemUsage", "MemPerc", "NetIO", "BlockIO", "PIDs")]
    assert cells == ["50.00%", "2MiB / 8MiB", "25.00%", "1.5kB / 3B", "0B / 7B", "2"]
    assert usage_row({}, sample(0, 0) | {"memory_stats": {}})["CPUPerc"] == "--"


def test_the_destination_of_a_copy() -> None:
    assert split("web:/etc") == ("web", "/etc") and split("./a:b") == ("", "./a:b") and split("f") == ("", "f")
    assert destination("/a/f", False, "t", True) == "t/f" and destination("/a/f", False, "t", False) == "t"
    assert destination("/a/d/", True, "t", True) == "t/d" and destination("/a/d", True, "t/", None) == "t"
    assert destination("/a/d/.", True, "t", True) == destination("/", True, "t", True) == "t"
    with pytest.raises(DaemonError, match="cannot copy directory: t is a file"):
        destination("/d", True, "t", False)
    with pytest.raises(DaemonError, match="destination directory t/ does not exist"):
        destination("/f", False, "t/", None)


def test_the_reason_of_an_error_omits_the_errno() -> None:
    assert reason(FileNotFoundError(2, "No such file or directory", "/x")) == "No such file or directory"
    assert reason(ValueError("bad")) == "bad"
