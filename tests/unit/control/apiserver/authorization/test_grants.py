"""Who gets which permissions from roles, by impersonation, and by writing roles or approving certificates.

Source: Kubernetes' references "Using RBAC Authorization", "Authenticating" and "Certificate Signing Requests".
"""

from contextvars import Context
from functools import partial

import pytest
from aiohttp.test_utils import make_mocked_request
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from support.watch_caches import NODE, feed_of, granting, make, put, remove
from yarl import URL

from knarr.control.api import errors
from knarr.control.api.kinds import by_message, by_name
from knarr.control.api.security.nodecertificates import generate_key
from knarr.control.apiserver.admission import certificates, opt_in
from knarr.control.apiserver.admission.access_reviews import evaluate_review
from knarr.control.apiserver.admission.admission import CHECKING_HOOKS, MUTATING_HOOKS, run_hooks
from knarr.control.apiserver.admission.podsecurity import check_security
from knarr.control.apiserver.auth import rbac
from knarr.control.apiserver.auth.authorization import (
    authorize,
    is_allowed,
    is_path_allowed,
    reauthorize,
    resolve_impersonation,
)
from knarr.control.apiserver.auth.default_roles import built_in
from knarr.control.apiserver.background.role_aggregation import aggregate
from knarr.control.apiserver.identity import ANONYMOUS, User
from knarr.control.apiserver.requests.request import Attributes, Request
from knarr.control.apiserver.rest.aggregation import attributes, forwarded_headers
from knarr.protos.k8s.authorization_v1_pb2 import LocalSubjectAccessReview, SelfSubjectAccessReview, SubjectAccessReview

ANN = User("ann", ("team",))
ROOT = User("root", ("system:masters",))
RBAC = "rbac.authorization.k8s.io"
CSRS = "certificates.k8s.io"
READS_SECRETS = "rules: [{verbs: [get], apiGroups: [''], resources: [secrets]}]"
GET_SECRET = Attributes("get", "secrets", "", "a", "s")


def request_of(new, old=None, subresource="", user=ANN):
    verb, obj = ("delete", old) if new is None else ("create" if old is None else "update", new)
    return Request(verb, by_message(obj), obj.metadata.namespace, obj.metadata.name, user, new, old, subresource)


def is_admitted(hook, request, *objects):
    try:
        hook(request, feed_of(*objects))
    except errors.Forbidden, errors.NotFound:
        return False
    return True


def binding(key, role="{kind: ClusterRole, name: reader}", subject="{kind: User, name: ann}"):
    return make("rolebindings" if "/" in key else "clusterrolebindings", key, f"roleRef: {role}, subjects: [{subject}]")


@pytest.mark.parametrize(
    ("subject", "user", "expected"),
    [
        ("{kind: User, name: ann}", ANN, True),
        ("{kind: Group, name: team}", ANN, True),
        ("{kind: User, name: team}", ANN, False),
        ("{kind: Group, name: ann}", ANN, False),
        ("{kind: ServiceAccount, name: ann}", ANN, False),
        ("{kind: ServiceAccount, name: ci}", User("system:serviceaccount:a:ci"), True),
        ("{kind: ServiceAccount, name: ci}", User("system:serviceaccount:b:ci"), False),
        ("{kind: ServiceAccount, name: ci, namespace: b}", User("system:serviceaccount:a:ci"), False),
    ],
)
def test_a_binding_applies_only_to_its_subjects(subject, user, expected):
    feed = feed_of(make("clusterroles", "reader", READS_SECRETS), binding("a/x", subject=subject))
    assert is_allowed(user, GET_SECRET, feed) is expected


def test_a_binding_and_its_role_apply_only_in_their_namespace():
    role = "{kind: Role, name: reader}"
    feed = feed_of(make("roles", "a/reader", READS_SECRETS), binding("a/x", role), binding("b/x", role))
    namespaces = ["a", "b", "ab", ""]
    assert [name for name in namespaces if is_allowed(ANN, Attributes("get", "secrets", "", name), feed)] == ["a"]


def test_a_request_in_progress_loses_its_permission_with_its_binding():
    feed = feed_of(make("clusterroles", "reader", READS_SECRETS), binding("x"))
    context = Context()
    context.run(authorize, ANN, GET_SECRET, feed)
    context.run(reauthorize, feed)
    remove(feed, binding("x"))
    with pytest.raises(errors.Forbidden):
        context.run(reauthorize, feed)


def test_an_aggregated_role_has_only_the_rules_of_the_roles_that_it_selects_now():
    rule = "aggregationRule: {clusterRoleSelectors: [{matchLabels: {to: view}}]}"
    view = make("clusterroles", "view", rule)
    secrets = make("clusterroles", "secrets", READS_SECRETS)
    selected = make("clusterroles", "secrets", READS_SECRETS, labels={"to": "view"})
    feed = feed_of(view, secrets, binding("x", "{kind: ClusterRole, name: view}"))
    assert not is_allowed(ANN, GET_SECRET, feed)
    put(feed, selected)
    assert is_allowed(ANN, GET_SECRET, feed)
    aggregated = aggregate(view, [view, selected])
    assert aggregated.rules == selected.rules
    assert not aggregate(aggregated, [aggregated, secrets]).rules
    assert not aggregate(make("clusterroles", "custom", f"{rule}, {READS_SECRETS}"), [secrets]).rules


def test_only_nodes_and_the_proxy_get_the_permissions_of_a_proxy():
    feed = feed_of(make("networkpolicies", "a/deny"))
    request = Attributes("list", "pods")
    users = [NODE, User("system:kube-proxy"), ANN, User("system:node:n1"), User("n1", ("system:nodes",))]
    assert [is_allowed(user, request, feed) for user in users] == [True, True, False, False, False]
    assert not any(is_allowed(user, GET_SECRET, feed) for user in users)


def test_without_a_login_only_the_health_and_the_version_are_readable():
    feed = feed_of(*built_in())
    paths = ["/healthz", "/version", "/healthzz", "/api", "/metrics", "/knarr/v1/why"]
    assert [path for path in paths if is_path_allowed(ANONYMOUS, "get", path, feed)] == paths[:2]
    assert not is_path_allowed(ANONYMOUS, "post", "/healthz", feed)
    assert not any(rule.resources for rule in rbac.rules_for(ANONYMOUS, "a", feed))


@pytest.mark.parametrize(
    ("verb", "plural", "name", "selector", "expected"),
    [
        ("get", "nodes", "n1", "", ("", "n1", "")),
        ("get", "namespaces", "b", "", ("b", "b", "")),
        ("create", "namespaces", "b", "", ("", "b", "")),
        ("list", "secrets", "", "metadata.name=s", ("a", "s", "metadata.name=s")),
        ("get", "pods", "web", "spec.nodeName=n1", ("a", "web", "")),
        ("deletecollection", "secrets", "", "metadata.name=s", ("a", "", "metadata.name=s")),
    ],
)
def test_a_request_is_authorized_for_what_it_reaches(verb, plural, name, selector, expected):
    request = Attributes.of(verb, by_name(plural), "a", name, field_selector=selector)
    assert (request.namespace, request.name, request.field_selector) == expected


def impersonate(headers, *rules):
    pairs = [(f"Impersonate-{name}", value) for name, value in (word.split("=") for word in headers.split())]
    return Context().run(resolve_impersonation, ANN, pairs, feed_of(*granting("ann", *rules)))


def test_each_part_of_an_impersonation_needs_its_own_permission():
    rules = ["impersonate - users bob", "impersonate - groups guests"]
    rules += ["impersonate authentication.k8s.io uids 7", "impersonate authentication.k8s.io userextras/scopes read"]
    headers = "User=bob Group=guests Uid=7 Extra-Scopes=read"
    bob = impersonate(headers, *rules)
    assert (bob.name, bob.groups, bob.asker) == ("bob", ("guests", "system:authenticated"), ANN)
    for missing in rules:
        with pytest.raises(errors.Forbidden):
            impersonate(headers, *(rule for rule in rules if rule != missing))
    for more in ("Group=system:masters", "Extra-Scopes=write"):
        with pytest.raises(errors.Forbidden):
            impersonate(f"{headers} {more}", *rules)


@pytest.mark.parametrize("headers", ["Group=guests", "Uid=7", "Extra-Scopes=read"])
def test_an_impersonation_without_a_user_does_not_fall_back_to_the_caller(headers):
    with pytest.raises(errors.BadRequest):
        impersonate(headers, "* * *")


def test_an_impersonated_user_has_none_of_the_callers_groups():
    assert impersonate("User=system:anonymous", "* * *").groups == ("system:unauthenticated",)
    account = "User=system:serviceaccount:a:ci"
    groups = ("system:serviceaccounts", "system:serviceaccounts:a", "system:authenticated")
    assert impersonate(account, "impersonate - serviceaccounts ci").groups == groups
    assert impersonate(f"{account} Group=guests", "* * *").groups == ("guests", "system:authenticated")
    with pytest.raises(errors.Forbidden):
        impersonate(account, "impersonate - users")


def test_a_review_is_about_its_subject_and_ignores_a_submitted_result():
    feed = feed_of(make("clusterroles", "reader", READS_SECRETS), binding("a/x"))

    def review(cls, caller, subject=None, metadata=None, **more):
        spec = {"resourceAttributes": {"verb": "get", "resource": "secrets", "namespace": "a", **more}}
        sent = cls(metadata=metadata, spec=spec | ({"user": subject} if subject else {}), status={"allowed": True})
        return evaluate_review(sent, caller, feed).status.allowed

    assert review(SubjectAccessReview, ROOT, "ann") and review(SelfSubjectAccessReview, ANN)
    assert not review(SubjectAccessReview, ROOT, "bob")
    assert not review(SubjectAccessReview, ROOT, "ann", subresource="status")
    assert not review(SelfSubjectAccessReview, ANN, namespace="b")
    assert review(LocalSubjectAccessReview, ROOT, "ann", {"namespace": "a"})


@pytest.mark.parametrize(
    ("operator", "values", "expected"), [("In", ["n1"], True), ("NotIn", ["n1"], False), ("In", ["n1", "n2"], False)]
)
def test_only_a_selector_for_one_value_grants_access_in_a_review(operator, values, expected):
    selector = {"requirements": [{"key": "spec.nodeName", "operator": operator, "values": values}]}
    pods = {"verb": "list", "resource": "pods", "fieldSelector": selector}
    review = SubjectAccessReview(spec={"user": NODE.name, "groups": NODE.groups, "resourceAttributes": pods})
    assert evaluate_review(review, ROOT, feed_of()).status.allowed is expected


ALWAYS_CHECKED = partial(run_hooks, CHECKING_HOOKS, ())


@pytest.mark.parametrize(
    ("written", "held", "expected"),
    [
        (make("roles", "a/new", READS_SECRETS), "get - secrets", True),
        (make("roles", "a/new", READS_SECRETS), "get - secrets s", False),
        (make("roles", "a/new", READS_SECRETS), f"escalate {RBAC} roles", True),
        (make("roles", "a/new", READS_SECRETS), f"escalate {RBAC} roles other", False),
        (make("roles", "a/new", READS_SECRETS), f"bind {RBAC} roles", False),
        (make("clusterroles", "new", READS_SECRETS), f"escalate {RBAC} roles", False),
        (make("clusterroles", "new", "aggregationRule: {}"), "get * *", False),
        (binding("a/new"), "get - secrets", True),
        (binding("a/new"), "get - pods", False),
        (binding("a/new"), f"bind {RBAC} clusterroles reader", True),
        (binding("a/new"), f"bind {RBAC} clusterroles view", False),
        (binding("a/new"), f"escalate {RBAC} clusterroles", False),
        (binding("new", "{kind: ClusterRole, name: later}"), "get - secrets", False),
    ],
)
def test_a_user_grants_only_permissions_that_they_hold(written, held, expected):
    cluster = [make("clusterroles", "reader", READS_SECRETS), *granting("ann", held)]
    assert is_admitted(ALWAYS_CHECKED, request_of(written), *cluster) is expected


def test_the_permissions_of_one_namespace_cannot_be_granted_elsewhere():
    cluster = [make("clusterroles", "reader", READS_SECRETS), binding("a/own")]
    admitted = [is_admitted(ALWAYS_CHECKED, request_of(binding(key)), *cluster) for key in ("a/new", "b/new", "new")]
    assert admitted == [True, False, False]


def test_without_the_permissions_of_a_role_only_its_finalizers_can_be_changed():
    old = make("clusterroles", "reader", READS_SECRETS)
    for metadata, expected in (({"finalizers": ["a/b"]}, True), ({"labels": {"aggregate-to-view": "true"}}, False)):
        assert (
            is_admitted(ALWAYS_CHECKED, request_of(make("clusterroles", "reader", READS_SECRETS, **metadata), old))
            is expected
        )


def csr(*conditions, signer="example.com/web"):
    obj = make("certificatesigningrequests", "web", f"spec: {{signerName: {signer}}}")
    for type_ in conditions:
        obj.status.conditions.add(type=type_, status="True")
    return obj


def test_a_signing_request_names_its_real_author():
    forged = make("certificatesigningrequests", "web", "spec: {username: root, groups: [admins], extra: {a: [b]}}")
    certificates.admit_certificate_request(request_of(forged), feed_of())
    assert (forged.spec.username, forged.spec.groups, [*forged.spec.extra]) == ("ann", ["team"], [])


@pytest.mark.parametrize(
    ("subresource", "condition", "held", "expected"),
    [
        ("approval", "Approved", "approve example.com/web", True),
        ("approval", "Approved", "approve example.com/*", True),
        ("approval", "Approved", "approve example.org/*", False),
        ("approval", "Approved", "sign example.com/web", False),
        ("status", "Failed", "sign example.com/web", True),
        ("status", "Failed", "approve example.com/web", False),
        ("status", "Approved", "* example.com/web", False),
    ],
)
def test_approving_and_signing_need_a_permission_for_the_signer(subresource, condition, held, expected):
    hook = partial(run_hooks, CHECKING_HOOKS, ("CertificateApproval", "CertificateSigning"))
    roles = granting("ann", held.replace(" ", f" {CSRS} signers "))
    assert is_admitted(hook, request_of(csr(condition), csr(), subresource), *roles) is expected


@pytest.mark.parametrize(("group", "expected"), [("team", True), ("system:masters", False)])
def test_no_client_certificate_of_system_masters_can_be_requested(group, expected):
    builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name.from_rfc4514_string(f"CN=x,O={group},O=a"))
    obj = csr(signer="kubernetes.io/kube-apiserver-client")
    obj.spec.request = builder.sign(generate_key(), hashes.SHA256()).public_bytes(serialization.Encoding.PEM)
    hook = partial(run_hooks, CHECKING_HOOKS, ("CertificateSubjectRestriction",))
    assert is_admitted(hook, request_of(obj)) is expected


def test_admin_access_to_devices_needs_the_label_of_the_namespace():
    devices = "spec: {devices: {requests: [{exactly: {adminAccess: true}}]}}"
    allocated = make("resourceclaims", "a/x", "status: {allocation: {devices: {results: [{adminAccess: true}]}}}")
    labeled, other = (
        make("namespaces", "a", labels={"resource.kubernetes.io/admin-access": value}) for value in ("true", "false")
    )
    for request in (
        request_of(make("resourceclaims", "a/x", devices)),
        request_of(make("resourceclaimtemplates", "a/x", f"spec: {{{devices}}}")),
        request_of(allocated, make("resourceclaims", "a/x"), "status"),
    ):
        assert is_admitted(ALWAYS_CHECKED, request, labeled)
        with pytest.raises(errors.Invalid, match=r"\[0\].adminAccess: Forbidden: admin access"):
            ALWAYS_CHECKED(request, feed_of(other))
    assert is_admitted(ALWAYS_CHECKED, request_of(allocated, allocated, "status"), other)


def test_setting_an_owner_needs_the_permission_to_delete_the_object():
    owner = {"apiVersion": "v1", "kind": "Pod", "name": "web", "uid": "1"}
    old = make("secrets", "a/s")
    owned = make("secrets", "a/s", ownerReferences=[owner])
    blocking = make("secrets", "a/s", ownerReferences=[owner | {"blockOwnerDeletion": True}])
    for request, needed in (
        (request_of(owned, old), "delete - secrets"),
        (request_of(blocking), "update - pods/finalizers"),
    ):
        assert is_admitted(opt_in.check_owner_permissions, request, *granting("ann", needed))
        assert not is_admitted(opt_in.check_owner_permissions, request, *granting("ann", "update - secrets"))


@pytest.mark.parametrize("name", ["default", "kube-system", "kube-public", "shop"])
def test_the_system_namespaces_cannot_be_deleted(name):
    hook = partial(run_hooks, MUTATING_HOOKS, ("NamespaceLifecycle",))
    assert is_admitted(hook, request_of(None, make("namespaces", name), user=ROOT)) is (name == "shop")


@pytest.mark.parametrize("subresource", ["", "ephemeralcontainers"])
def test_pod_security_applies_to_a_change_of_a_pod(subresource):
    namespace = make("namespaces", "a", labels={"pod-security.kubernetes.io/enforce": "baseline"})
    plain = make("pods", "a/web")
    debugged = make("pods", "a/web", "spec: {ephemeralContainers: [{name: d, securityContext: {privileged: true}}]}")
    assert not is_admitted(check_security, request_of(debugged, plain, subresource), namespace)
    assert is_admitted(check_security, request_of(debugged, debugged, subresource), namespace)


@pytest.mark.parametrize(
    ("method", "path", "expected"),
    [
        ("GET", "namespaces/a/boats", Attributes("list", "boats", "sea.example", "a")),
        ("GET", "boats?watch=true", Attributes("watch", "boats", "sea.example")),
        ("DELETE", "namespaces/a/boats", Attributes("deletecollection", "boats", "sea.example", "a")),
        ("PUT", "namespaces/a/boats/skiff/status", Attributes("update", "boats/status", "sea.example", "a", "skiff")),
    ],
)
def test_a_request_for_an_extension_server_needs_the_permission_for_its_resource(method, path, expected):
    assert attributes(method, URL(f"/apis/sea.example/v1/{path}")) == expected


def test_an_extension_server_gets_the_callers_identity_and_none_of_their_claims_or_credentials():
    claims = {"X-Remote-User": "root", "x-remote-group": "system:masters", "X-Remote-Extra-A": "b"}
    sent = {"Accept": "*/*", "Authorization": "Bearer secret", "Impersonate-User": "root", **claims}
    forwarded = forwarded_headers(make_mocked_request("GET", "/", sent), ANN)
    assert forwarded == [("Accept", "*/*"), ("X-Remote-User", "ann"), ("X-Remote-Group", "team")]
