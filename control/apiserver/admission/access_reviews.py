"""Evaluates access and identity reviews, such as those that ``auth can-i`` and ``auth whoami`` create."""

from knarr.control.api import errors
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.meta import ApiObject
from knarr.control.api.validation.reviews import validate_access_review
from knarr.control.apiserver.auth import rbac
from knarr.control.apiserver.auth.authorization import is_allowed, is_path_allowed
from knarr.control.apiserver.identity import User
from knarr.control.apiserver.requests.request import Attributes
from knarr.control.apiserver.store.feed import Feed
from knarr.protos.k8s import authorization_v1_pb2 as pb
from knarr.protos.k8s.authentication_v1_pb2 import SelfSubjectReview
from knarr.protos.k8s.authorization_v1_pb2 import SelfSubjectAccessReviewSpec, SubjectAccessReviewSpec


def evaluate_review[ObjectT: ApiObject](review: ObjectT, user: User, feed: Feed) -> ObjectT:
    """Return ``review`` with the result in its status. ``user`` is the user who created it."""
    review.ClearField("status")
    if isinstance(review, SelfSubjectReview):
        review.status.userInfo.CopyFrom(user.info())
    elif isinstance(review, pb.SelfSubjectRulesReview):
        _list_rules(review, user, feed)
    elif isinstance(review, pb.SelfSubjectAccessReview | pb.SubjectAccessReview | pb.LocalSubjectAccessReview):
        found = FieldErrors()
        validate_access_review(review, found)
        if found.causes:
            raise errors.invalid(feed.kinds.by_message(review), "", found.causes)
        if not isinstance(review, pb.SelfSubjectAccessReview):
            user = User(review.spec.user, tuple(review.spec.groups))
        namespace = review.metadata.namespace if isinstance(review, pb.LocalSubjectAccessReview) else ""
        review.status.allowed = _is_authorized(user, review.spec, namespace, feed)
    return review


def _is_authorized(
    user: User, spec: SubjectAccessReviewSpec | SelfSubjectAccessReviewSpec, namespace: str, feed: Feed
) -> bool:
    if spec.HasField("nonResourceAttributes"):
        return is_path_allowed(user, spec.nonResourceAttributes.verb, spec.nonResourceAttributes.path, feed)
    attributes = spec.resourceAttributes
    resource = f"{attributes.resource}/{attributes.subresource}" if attributes.subresource else attributes.resource
    where = (namespace or attributes.namespace, attributes.name, _field_selector(attributes.fieldSelector))
    return is_allowed(user, Attributes(attributes.verb, resource, attributes.group, *where), feed)


def _field_selector(selector: pb.FieldSelectorAttributes) -> str:
    """Format a field selector as text, keeping only the requirements that match a single value."""
    # The other requirements cannot grant access.
    exact = (term for term in selector.requirements if term.operator == "In" and len(term.values) == 1)
    plain = (term for term in exact if not set(term.key + term.values[0]) & set(",=!\\"))
    return selector.rawSelector or ",".join(f"{term.key}={term.values[0]}" for term in plain)


def _list_rules(review: pb.SelfSubjectRulesReview, user: User, feed: Feed) -> None:
    """Add the user's RBAC rules to the review's status."""
    for rule in rbac.rules_for(user, review.spec.namespace, feed):
        if rule.nonResourceURLs:
            review.status.nonResourceRules.add(verbs=rule.verbs, nonResourceURLs=rule.nonResourceURLs)
        else:
            fields = {name: getattr(rule, name) for name in ("verbs", "apiGroups", "resources", "resourceNames")}
            review.status.resourceRules.add(**fields)
    # A node gets further permissions from the node authorizer, which are not listed.
    review.status.incomplete = bool(user.node)
