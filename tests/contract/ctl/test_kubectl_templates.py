"""Generated Go templates, JSONPath and custom columns print the same in ctl as in kubectl.

kubectl reads fixed objects from a small server on the loopback interface.
"""

import json
import shutil
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
import yaml
from support.templates import cases
from support.templates.generator import KUBECTL_GRAMMARS

from knarr.control.api.formats.jsonpath import JSONPathError
from knarr.control.commands.output import list_of
from knarr.ctl.client.objects.output import format_document, parse_output
from knarr.ctl.lib.errors import CtlError

KUBECTL = shutil.which("kubectl", path=Path(sys.executable).parent) or shutil.which("kubectl")
"""The virtual environment's kubectl is preferred, because older versions format some templates differently."""
PODS = yaml.safe_load(Path(cases.__file__).with_name("pods.yaml").read_text())
RESOURCE = {"name": "pods", "kind": "Pod", "namespaced": True, "verbs": ["get", "list"]}
RESPONSES = {
    "/api": {"versions": ["v1"]},
    "/api/v1": {"groupVersion": "v1", "resources": [RESOURCE]},
    "/api/v1/namespaces/default/pods": {"apiVersion": "v1", "kind": "PodList", "items": PODS},
    "/api/v1/namespaces/default/pods/web": PODS[0],
}
IDIOMS = [
    ("go-template", "{{range.items}}{{.metadata.name}} {{end}}"),
    ("custom-columns", ":metadata.name"),
    ("custom-columns", "NAME:.metadata.name,NOTE:.metadata.annotations.note,KIND:.kind"),
    ("jsonpath", '{range .items[*]}{$.metadata.name}{"\\n"}'),
    ("jsonpath", "{.metadata.annotations}"),
]


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(RESPONSES.get(self.path.partition("?")[0], {})).encode())

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture(scope="module")
def kubectl(tmp_path_factory):
    """The start of a command line of kubectl for the server."""
    if KUBECTL is None:
        pytest.skip("kubectl is not installed")
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        flags = [f"--server=http://127.0.0.1:{server.server_port}", f"--cache-dir={tmp_path_factory.mktemp('cache')}"]
        yield [KUBECTL, "--kubeconfig=/dev/null", "--namespace=default", *flags]
        server.shutdown()


@pytest.mark.parametrize(("form", "template"), cases.select(KUBECTL_GRAMMARS, IDIOMS))
def test_ctl_prints_the_same_as_kubectl(kubectl, form, template, record_property):
    is_list = form == "custom-columns" or "items" in template
    command = [*kubectl, "get", "pods" if is_list else "pods/web", f"--output={form}={template}"]
    result = subprocess.run(command, capture_output=True)
    expected = None if result.returncode else result.stdout.decode(errors="replace")
    try:
        actual = format_document(parse_output(f"{form}={template}"), list_of(PODS) if is_list else PODS[0])
    except CtlError, JSONPathError:
        actual = None
    comparison = cases.Comparison(form, template, actual, expected, result.stderr.decode(errors="replace"))
    record_property("comparison", comparison._asdict())
    assert comparison.verdict(), comparison


def test_the_comparison_ignores_only_documented_differences():
    page = (Path(__file__).parents[3] / "docs/reference/differences.md").read_text()
    section = " ".join(page.partition("\n## Templates\n")[2].partition("\n## ")[0].split())
    assert [words for words in cases.DOCUMENTED if words not in section] == []
