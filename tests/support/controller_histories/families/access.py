"""Histories of service accounts, tokens, certificates, roles and admission policies."""

import base64

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from support.controller_histories.agents import PAST
from support.controller_histories.history import History, Move, NotApplicableError
from support.controller_scenarios.cluster import Json

REQUESTS = "certificatesigningrequests"


def accounts(history: History) -> list[Move]:
    def add_account_token() -> None:
        annotations = {"kubernetes.io/service-account.name": history.one_of("default", "robot")}
        annotations |= history.some_of(0.2, **{"kubernetes.io/service-account.uid": "another"})
        history.create("secrets", type="kubernetes.io/service-account-token", metadata={"annotations": annotations})

    def write_bootstrap_token() -> None:
        token_id = history.namespace + history.choice("ab")
        name = f"bootstrap-token-{token_id}"
        data = {
            "token-id": token_id,
            "token-secret": history.choice("xy") * 16,
            "usage-bootstrap-signing": history.one_of("true", "true", "false"),
            **history.some_of(0.6, expiration=history.one_of(PAST, "2100-01-01T00:00:00Z", "soon")),
        }
        secret = {"metadata": {"name": name}, "type": "bootstrap.kubernetes.io/token", "stringData": data}
        exists = any(obj["metadata"]["name"] == name for obj in history.items("secrets"))
        history.send(*(("PUT", f"secrets/{name}") if exists else ("POST", "secrets")), secret, "kube-system")

    def delete_secret() -> None:
        metadata = history.pick("secrets")["metadata"]
        history.send("DELETE", f"secrets/{metadata['name']}", {}, metadata["namespace"])

    return [
        *[add_account_token, write_bootstrap_token] * 3,
        delete_secret,
        lambda: history.create("serviceaccounts/robot"),
        lambda: history.delete("serviceaccounts"),
        lambda: history.delete("configmaps"),
        lambda: history.patch("configmaps", data={history.one_of("ca.crt", "extra"): "changed"}),
        lambda: history.patch("configmaps", metadata={"labels": {"team": "a"}}),
    ]


def _certificate_request(subject: str, host: str) -> str:
    builder = x509.CertificateSigningRequestBuilder(x509.Name.from_rfc4514_string(subject))
    if host:
        builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName(host)]), critical=False)
    request = builder.sign(ec.generate_private_key(ec.SECP256R1()), hashes.SHA256())
    return base64.b64encode(request.public_bytes(serialization.Encoding.PEM)).decode()


def certificates(history: History) -> list[Move]:
    def request() -> None:
        signer, subject, host = history.one_of(
            ("kubernetes.io/kube-apiserver-client", "CN=ann,O=staff", history.one_of("", "ann.example.com")),
            ("kubernetes.io/kube-apiserver-client-kubelet", "CN=system:node:new,O=system:nodes", ""),
            ("kubernetes.io/kube-apiserver-client-kubelet", "CN=ann", ""),
            ("kubernetes.io/kubelet-serving", "CN=webhook", "webhook.example.com"),
            ("example.com/other", "CN=ann", ""),
        )
        # Other usages are an unsupported field, about which knarr warns.
        usages = ["digital signature", "server auth" if signer.endswith("serving") else "client auth"]
        spec = {
            "signerName": signer,
            "request": _certificate_request(subject, host),
            "usages": usages + history.one_of([], ["key encipherment"]),
            "expirationSeconds": history.one_of(600, 3600),
        }
        body = {"metadata": {"name": history.new_name()}, "spec": spec}
        history.send("POST", REQUESTS, body, user="system:bootstrap:abcdef system:bootstrappers")

    def decide() -> None:
        chosen = history.pick(REQUESTS)
        if chosen["status"].get("conditions"):
            raise NotApplicableError
        condition = {"type": history.one_of("Approved", "Approved", "Approved", "Denied"), "status": "True"}
        history.patch(f"{REQUESTS}/{chosen['metadata']['name']}/approval", status={"conditions": [condition]})

    return [request, *[decide] * 4]


def policies(history: History) -> list[Move]:
    def group(name: str) -> Json:
        return {history.namespace: name}

    def write_role() -> None:
        name = f"{history.namespace}-{history.choice('xyz')}"
        rule = {
            "apiGroups": [""],
            "resources": [history.one_of("pods", "nodes")],
            "verbs": [history.one_of("get", "*")],
        }
        role = {"metadata": {"name": name, "labels": group(history.choice("abc"))}, "rules": [rule]}
        history.send("PUT", f"clusterroles/{name}", role)

    def aggregation(groups: str) -> Json:
        chosen = history.sample(groups, history.randint(1, 2))
        return {"clusterRoleSelectors": [{"matchLabels": group(name)} for name in chosen]}

    def constraints() -> Json:
        api_group, plural = history.one_of(("apps", "deployments"), ("", "pods"), ("", "*"))
        rule = {"apiGroups": [api_group], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": [plural]}
        return {"resourceRules": [rule]}

    expressions = ["object.spec.replicas < 5", "object.spec.nodeName == 1", "object.metadata.name != ''"]
    validations = [[{"expression": expression}] for expression in expressions]
    outer = f"clusterroles/{history.namespace}-outer"
    history.create(outer, aggregationRule=aggregation("abc"))
    history.create("clusterroles", aggregationRule=aggregation("ab"), metadata={"labels": group("c")})
    history.create("validatingadmissionpolicies", {"matchConstraints": constraints(), "validations": validations[0]})
    return [
        *[write_role] * 4,
        lambda: history.delete("clusterroles"),
        lambda: history.patch(outer, aggregationRule=aggregation("abc")),
        lambda: history.patch("validatingadmissionpolicies", {"matchConstraints": constraints()}),
        *history.edits("validatingadmissionpolicies", validations=validations),
    ]
