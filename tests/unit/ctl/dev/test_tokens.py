"""Which strings ``ctl dev`` reports as the placeholders of a pipeline."""

import json
from base64 import b64encode

import pytest
from support.dev_plans import plan_of, pod

from knarr.ctl.dev.project.tokens import find_tokens
from knarr.ctl.lib.errors import CtlError

TOKENS = [
    *("{{dbPassword}}", "{{ db_host }}", "{{ .Values.db.host }}", "${DB_HOST}", "${HOST:-db}", "$DB_HOST"),
    *("$(Build.BuildId)", "$(dbHost)", "#{Db.Host}#", "#{DbHost}", "__DB_HOST__", "__dbHost__", "<DB_HOST>"),
    *("<your-password>", "%DB_HOST%", "%%DB_HOST%%", "@DB_HOST@", "@@host@@", "${{ secrets.HOST }}", "((host))"),
    *("[[host]]", "<%= host %>", "<path:apps/db#host>", "REPLACE_ME", "CHANGEME"),
]


def manifest(kind, version="v1", **fields):
    return {"apiVersion": version, "kind": kind, "metadata": {"name": "a"}, **fields}


def workload(**container):
    return manifest("Pod", spec={"containers": [{"name": "a", "image": "a", **container}]})


@pytest.mark.parametrize("token", TOKENS)
def test_each_spelling_is_found_in_each_place(token):
    documents = [
        manifest("Secret", stringData={"A": token}),
        manifest("Secret", data={"B": b64encode(token.encode()).decode()}),
        manifest("ConfigMap", data={"C": token}),
        workload(env=[{"name": "D", "value": token}], args=["--host", token]),
        manifest("Ingress", "networking.k8s.io/v1", spec={"rules": [{"host": token}]}),
    ]
    places = ["A of secret/a", "B of secret/a", "C of configmap/a", "D of pod/a", "args of pod/a", "host of ingress/a"]
    assert find_tokens(documents) == {token: places}


@pytest.mark.parametrize(
    ("document", "token"),
    [
        (manifest("Secret", stringData={"URL": "postgres://shop:{{pw}}@db/shop"}), "{{pw}}"),
        (manifest("Secret", stringData={"PASSWORD": "${PASSWORD}"}), "${PASSWORD}"),
        (manifest("ConfigMap", data={"app.yaml": "db:\n  password: '{{pw}}'\n"}), "{{pw}}"),
        (manifest("ConfigMap", data={"app.ini": "[db]\nhost=#{host}#\n"}), "#{host}#"),
        (manifest("Certificate", "cert-manager.io/v1", spec={"dnsNames": ["a.${DOMAIN}"]}), "${DOMAIN}"),
    ],
)
def test_a_token_is_found_inside_a_text(document, token):
    assert list(find_tokens([document])) == [token]


@pytest.mark.parametrize(
    "document",
    [
        manifest("ConfigMap", data={"rules": "- alert: A\n  summary: '{{ $labels.pod }} {{ $value }}'\n"}),
        manifest("ConfigMap", data={"board.json": '{"legendFormat": "{{pod}}", "datasource": "${DS_PROMETHEUS}"}'}),
        manifest("ConfigMap", data={"start": "#!/bin/sh\necho ${HOME} $(date) <<EOF\n"}),
        manifest("ConfigMap", data={"app.yaml": "db:\n  password: ${DB_PASSWORD}\n"}),
        manifest("ConfigMap", data={"GREETING": "Hello {{name}}", "LOG_FORMAT": "{{level}}", "TAG": "<b>a</b>"}),
        manifest("ConfigMap", data={"FROM": "Shop <a@b.test>", "URL": "/caf%C3%A9", "RUN": "{{workflow.name}}"}),
        manifest("Secret", stringData={"HASH": "$2a$10$ABC_DEF", "PASSWORD": "changeme"}),
        manifest("Workflow", "argoproj.io/v1alpha1", spec={"args": ["{{item}}", "{{inputs.parameters.a}}"]}),
        manifest("Task", "tekton.dev/v1", spec={"args": ["$(params.imageUrl)"]}),
        manifest("ServiceMonitor", "monitoring.coreos.com/v1", spec={"a": ["__address__", "${1}"]}),
        workload(command=["sh", "-c"], args=["echo ${HOME} $(cat A)"]),
        workload(env=[{"name": "HOST", "valueFrom": {}}, {"name": "URL", "value": "http://$(HOST)"}]),
        workload(envFrom=[{"secretRef": {"name": "a"}}], args=["--host=$(HOST)"]),
        workload(args=["$(DB_SERVICE_HOST)", "$(DB_SERVICE_PORT_SQL)", "$(MY_DB_PORT_5432_TCP_ADDR)"]),
        workload(command=["sh", "-c", "sed -i s/__PORT__/80/ a"], env=[{"name": "A", "value": "__PORT__"}]),
    ],
)
def test_the_templates_of_other_programs_are_no_tokens(document):
    assert find_tokens([document]) == {}


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("a.yaml", json.dumps(workload(env=[{"name": "KEY", "value": "secret-{{key}}"}]))),
        ("compose.yaml", "services: {a: {image: a, environment: {KEY: 'secret-{{key}}', B: '$${HOME}'}}}"),
    ],
)
def test_a_plan_names_the_token_but_not_the_rest_of_the_value(tmp_path, monkeypatch, name, text):
    monkeypatch.chdir(tmp_path)
    (line,) = [line for line in plan_of({name: text})["messages"] if line.startswith("  ")]
    assert line.startswith("  {{key}} in KEY of ") and "secret-" not in line


def test_a_token_that_makes_a_manifest_invalid_is_named(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(CtlError, match=r"If \$\{PORT\} is a placeholder"):
        plan_of({"a.yaml": pod("a"), "b.yaml": json.dumps(manifest("Service", spec={"ports": [{"port": "${PORT}"}]}))})
