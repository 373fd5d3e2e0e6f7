"""The kinds of authorization.k8s.io/v1."""

from knarr.control.api.groups.group import Group
from knarr.control.api.kind import ANSWERED

GROUP = Group("authorization.k8s.io", "v1")

KINDS = (
    GROUP.kind(
        "LocalSubjectAccessReview",
        "localsubjectaccessreviews",
        namespaced=True,
        source=ANSWERED,
    ),
    GROUP.kind(
        "SelfSubjectAccessReview",
        "selfsubjectaccessreviews",
        namespaced=False,
        source=ANSWERED,
    ),
    GROUP.kind(
        "SelfSubjectRulesReview",
        "selfsubjectrulesreviews",
        namespaced=False,
        source=ANSWERED,
    ),
    GROUP.kind(
        "SubjectAccessReview",
        "subjectaccessreviews",
        namespaced=False,
        source=ANSWERED,
    ),
)
