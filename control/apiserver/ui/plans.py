"""Handles ``POST /ui/plan``, which computes the change that an action in the web UI should make to an object.

The change is computed by the same code that ``ctl`` uses. The endpoint needs no authorization, because it neither
reads nor writes stored objects. The browser supplies the objects, and applies the change in a separate request. This
module is pure (it does no I/O).

Every request has the fields ``action`` and ``title``. The title is the name by which messages refer to the object. The
other fields depend on the action:

- "restart" takes the ``object``, and returns a merge ``patch``.
- "scale" takes the ``object`` and the new number of ``replicas``.
- "delete" takes the ``object`` and its direct ``dependents``, which are null if the user may not list them. It returns
  one of three fields. ``remark`` tells the user that a controller will replace the object. ``question`` warns that the
  deletion cannot be reverted. ``recreated`` is the object to create if the user later clicks Revert.
- "undo" takes the object's history in ``versions``. It returns the ``current`` and the ``desired`` object (null if
  the object must be deleted).
- "revert" takes the current ``object``, and its states ``before`` and ``after`` a change. It returns the ``desired``
  object.

Any response may have a ``question``. The user must then confirm the action before the browser writes anything.
"""

from typing import Any

from google.protobuf.json_format import ParseDict, ParseError

from knarr.control.api import errors
from knarr.control.api.serialization.parsing import parse_json
from knarr.control.commands import undo
from knarr.control.commands.messages import Refusal
from knarr.control.commands.restart import restart_patch
from knarr.control.commands.undo import Document
from knarr.protos.knarr import insight_pb2 as pb

REPLACING_KINDS = ("ReplicaSet", "ReplicationController", "StatefulSet", "DaemonSet")
"""The kinds of controllers that create a replacement when one of their running pods is deleted."""
REPLACED_DEPENDENTS = {
    **dict.fromkeys((*REPLACING_KINDS, "Job"), ("Pod", "ControllerRevision")),
    "Deployment": ("ReplicaSet",),
    "CronJob": ("Job",),
    "Service": ("EndpointSlice",),
}
"""For each kind, the kinds of dependents that the cluster creates again if the owner is recreated."""
NAMES_MAX = 5
EPHEMERAL_LOSS = "ephemeral volumes are deleted with their pods"


def answer(body: bytes, now: float) -> Document:
    """Return the response to ``POST /ui/plan``. Raises BadRequest for an invalid request or a refused action."""
    try:
        request: Any = parse_json(body)
        title = request["title"]
        match request["action"]:
            case "restart":
                obj = request["object"]
                patch = restart_patch(obj["metadata"]["name"], obj["spec"].get("paused", False), now)
                restarted = obj | {"spec": obj["spec"] | patch["spec"]}
                return {"patch": patch} | _question_on_update(f"Restart {title}?", obj, restarted)
            case "scale":
                obj = request["object"]
                scaled = obj | {"spec": obj["spec"] | {"replicas": request["replicas"]}}
                return _question_on_update(f"Scale {title} down?", obj, scaled)
            case "delete":
                return _plan_deletion(title, request["object"], request["dependents"])
            case "undo":
                return _plan_undo(title, request["versions"][::-1])
            case "revert":
                desired = undo.revert_update(title, request["before"], request["after"], request["object"])
                return {"desired": desired} | _question_on_update(f"Change {title} back?", request["object"], desired)
        raise errors.BadRequest("the action must be restart, scale, delete, undo or revert")
    except Refusal as err:
        raise errors.BadRequest(str(err)) from err
    except (AttributeError, KeyError, TypeError, ValueError, ParseError) as err:
        raise errors.BadRequest(f"the request for a plan is malformed: {err!r}") from err


def _question_on_update(question: str, current: Document, desired: Document) -> Document:
    """Return the field ``question`` if the controllers would delete data after this update, or else no fields."""
    if undo.deletes_claims(current, desired):
        loss = "the claims of the removed pods are deleted"
    elif undo.deletes_ephemeral_volumes(current, desired):
        loss = EPHEMERAL_LOSS
    else:
        return {}
    return {"question": f"{question} This cannot be reverted, because {loss}."}


def _plan_deletion(title: str, obj: Document, dependents: list[Document] | None) -> Document:
    owner = undo.controller_of(obj)
    is_active_pod = undo.type_of(obj) == ("v1", "Pod") and obj["status"].get("phase") not in ("Succeeded", "Failed")
    indirect_loss = _loss_of_dependents(obj, dependents or [])
    if owner and is_active_pod and owner["kind"] in REPLACING_KINDS and not indirect_loss:
        return {"remark": "its controller will replace it."}
    if loss := indirect_loss or _loss_by_deletion(obj):
        return {"question": f"Delete {title}? This cannot be reverted, because {loss}."}
    if dependents is None:
        return {"question": f"Delete {title}? This cannot be reverted, because it may own objects that you cannot see."}
    return {"recreated": undo.recreate(title, obj)}


def _loss_of_dependents(obj: Document, dependents: list[Document]) -> str:
    """Return what is deleted together with ``obj`` and would not come back with it, or "" if there is nothing."""
    if undo.deletes_ephemeral_volumes(obj, None):
        return EPHEMERAL_LOSS
    is_custom = "." in obj["apiVersion"]
    replaced = () if is_custom else REPLACED_DEPENDENTS.get(obj["kind"], ())
    lost = sorted(f"{item['kind']} {item['name']}" for item in dependents if item["kind"] not in replaced)
    if len(lost) > NAMES_MAX:
        lost[NAMES_MAX:] = [f"{len(lost) - NAMES_MAX} more"]
    return f"what it owns is deleted with it: {', '.join(lost)}" if lost else ""


def _loss_by_deletion(obj: Document) -> str:
    """Return the reason why deleting ``obj`` cannot be reverted by creating it again, or "" if it can be."""
    if undo.type_of(obj) in undo.CONTAINING:
        return "all of its objects are deleted with it"
    if undo.has_data(obj) or undo.type_of(obj) in (undo.CLAIM, ("v1", "PersistentVolume")):
        return "the data of a volume may be deleted with it"
    if undo.type_of(obj) == ("v1", "Node"):
        return "its pods are deleted with it"
    if owner := undo.controller_of(obj):
        return f"it belongs to {owner['kind']} {owner['name']}"
    if finalizers := obj["metadata"].get("finalizers"):
        return f"its finalizer {finalizers[0]} may delete other things"
    return ""


def _plan_undo(title: str, versions: list[Document]) -> Document:
    contents = [version.pop("content") for version in versions]
    past = [ParseDict(version, pb.Version()) for version in versions]
    states = [None if version.verb == "delete" else content for version, content in zip(past, contents, strict=True)]
    current, desired, _, kept_because = undo.decide_undo(title, past, states)
    if current is None:
        raise Refusal(f"{title} has been deleted in the meantime")
    if kept_because:
        raise Refusal(f"{title} is kept, because {kept_because}")
    plan: Document = {"current": current, "desired": desired}
    if desired is None:
        if undo.type_of(current) in undo.CONTAINING:
            raise Refusal(f"the last change created {title}: run the command, which checks what would be deleted too")
        return plan | {"question": f"The last change created {title}. Delete it?"}
    if question := _question_on_update(f"Undo the last change to {title}?", current, desired):
        return plan | question
    if images := undo.earlier_dev_images(current, desired):
        return plan | {
            "question": f"This needs the image {min(images)}, which 'ctl dev' may have removed. Undo anyway?"
        }
    return plan
