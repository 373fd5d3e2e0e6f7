"""Handles ``POST /ui/plan``, which computes the change that an action in the web UI should make to an object.

The change is computed by the same code that ``ctl`` uses. The endpoint needs no authorization, because it neither
reads nor writes stored objects. The browser supplies the objects, and applies the change in a separate request. This
module is pure (it does no I/O).

Every request has the fields ``action``, ``title`` and ``survey``. The title is the name by which messages refer to the
object, and the survey is defined in ``knarr.control.commands.losses``. The other fields depend on the action:

- "restart" takes the ``object``, and returns a merge ``patch``.
- "scale" takes the ``object`` and the new number of ``replicas``.
- "delete" takes the ``object``. It returns ``isRevertible``, which is false if only a controller may create it again.
- "undo" takes the object's history in ``versions``. It returns the ``current`` and the ``desired`` object (null if
  the object must be deleted), and the ``firstVersion`` of the change that it reverts.
- "revert" takes the current ``object``, and its states ``before`` and ``after`` a change. It returns the ``desired``
  object.
- "recreate" takes the deleted ``object``, and returns the ``desired`` one.
- "check" takes the arguments of ``find_missing``. It returns the text ``missing``, which lists what did not come back,
  and ``isFinal``, which is false if a controller may still recreate some of that.

Any response may have a ``question``. The user must then confirm the action before the browser writes anything.
"""

from typing import Any

from google.protobuf.json_format import ParseDict, ParseError

from knarr.control.api import errors
from knarr.control.api.serialization.parsing import parse_json
from knarr.control.commands import undo
from knarr.control.commands.losses import Survey, find_losses, find_missing, prepare_recreation
from knarr.control.commands.messages import Refusal
from knarr.control.commands.restart import restart_patch
from knarr.control.commands.undo import Document
from knarr.protos.knarr import insight_pb2 as pb


def answer(body: bytes, now: float) -> Document:
    """Return the response to ``POST /ui/plan``. Raises BadRequest for an invalid request or a refused action."""
    try:
        request: Any = parse_json(body)
        title = request["title"]
        survey = Survey(request["survey"]["objects"], request["survey"]["isComplete"])
        match request["action"]:
            case "restart":
                obj = request["object"]
                patch = restart_patch(obj["metadata"]["name"], obj["spec"].get("paused", False), now)
                restarted = obj | {"spec": obj["spec"] | patch["spec"]}
                return {"patch": patch} | _ask_if_lossy(f"Restart {title}?", obj, restarted, survey)
            case "scale":
                obj = request["object"]
                scaled = obj | {"spec": obj["spec"] | {"replicas": request["replicas"]}}
                return _ask_if_lossy(f"Scale {title} down?", obj, scaled, survey)
            case "delete":
                return _plan_deletion(title, request["object"], survey)
            case "undo":
                return _plan_undo(title, request["versions"][::-1], survey)
            case "revert":
                desired = undo.revert_update(title, request["before"], request["after"], request["object"])
                return {"desired": desired} | _ask_if_lossy(f"Change {title} back?", request["object"], desired, survey)
            case "recreate":
                return {"desired": prepare_recreation(undo.recreate(title, request["object"]), survey)}
            case "check":
                earlier = Survey(request["earlier"]["objects"], request["earlier"]["isComplete"])
                missing = find_missing(request["before"], request["after"], earlier, request["restored"], survey)
                return {"missing": missing.describe(), "isFinal": missing.is_final}
        raise errors.BadRequest("the action must be restart, scale, delete, undo, revert, recreate or check")
    except Refusal as err:
        raise errors.BadRequest(str(err)) from err
    except (AttributeError, KeyError, TypeError, ValueError, ParseError) as err:
        raise errors.BadRequest(f"the request for a plan is malformed: {err!r}") from err


def _ask_if_lossy(question: str, current: Document, desired: Document | None, survey: Survey) -> Document:
    """Return the field ``question``, or no fields if the change is proved to lose nothing."""
    losses = find_losses(current, desired, survey).describe()
    return {"question": f"{question} This may also delete {losses}."} if losses else {}


def _plan_deletion(title: str, obj: Document, survey: Survey) -> Document:
    question = f"Delete {title}?"
    if owner := undo.controller_of(obj):
        question += f" This cannot be reverted, because it belongs to {owner['kind']} {owner['name']}."
        return {"isRevertible": False, "question": question} | _ask_if_lossy(question, obj, None, survey)
    return {"isRevertible": True} | _ask_if_lossy(question, obj, None, survey)


def _plan_undo(title: str, versions: list[Document], survey: Survey) -> Document:
    contents = [version.pop("content") for version in versions]
    past = [ParseDict(version, pb.Version()) for version in versions]
    states = [None if version.verb == "delete" else content for version, content in zip(past, contents, strict=True)]
    current, desired, _, kept_because, _, first_version = undo.decide_undo(title, past, states)
    if current is None:
        raise Refusal(f"{title} has been deleted in the meantime")
    if kept_because:
        raise Refusal(f"{title} is kept, because {kept_because}")
    plan: Document = {"current": current, "desired": desired, "firstVersion": first_version}
    if desired is None:
        if undo.type_of(current) in undo.CONTAINING:
            raise Refusal(f"the last change created {title}: run the command, which checks what would be deleted too")
        return plan | {"question": f"The last change created {title}. Delete it?"}
    question = f"Undo the last change to {title}?"
    if images := undo.earlier_dev_images(current, desired):
        question += f" This needs the image {min(images)}, which 'ctl dev' may have removed."
        plan["question"] = question
    return plan | _ask_if_lossy(question, current, desired, survey)
