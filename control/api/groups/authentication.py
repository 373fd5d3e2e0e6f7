"""The kinds of authentication.k8s.io/v1."""

from knarr.control.api.groups.group import Group
from knarr.control.api.kind import ANSWERED

GROUP = Group("authentication.k8s.io", "v1")

KINDS = (
    GROUP.kind(
        "SelfSubjectReview",
        "selfsubjectreviews",
        namespaced=False,
        source=ANSWERED,
    ),
    GROUP.kind(
        "TokenReview",
        "tokenreviews",
        namespaced=False,
        source=ANSWERED,
        completion="knarr.control.apiserver.objects.account_tokens:review_token",
    ),
)
