"""A failure in the shim becomes Docker's message and exit code."""

import errno
import os

import pytest

from knarr.cri_runtime.engine.errors import to_engine_error
from knarr.cri_runtime.engine.model.start_errors import container_error, exec_error
from knarr.cri_runtime.pod import extensions
from knarr.cri_runtime.pod.errors import InvalidConfig, StartFailed, UnknownUser
from knarr.cri_runtime.pod.keep_id import needs
from knarr.cri_runtime.pod.lifecycle import start_error_text
from knarr.cri_runtime.service.errors import start_failure_of
from knarr.cri_runtime.shim.failures import ENTER_CWD, EXEC, Failure
from knarr.cri_runtime.shim.init import not_found_failure
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.knarr.pods_pb2 import StartFailure
from knarr.rpc.blocking_client import CallFailed

SHARED_NETWORK_ON_THE_HOST = cri.PodSandboxConfig(
    annotations={extensions.NETWORK: "other"}, linux={"security_context": {"namespace_options": {"network": cri.NODE}}}
)


def failed(step: str, number: int) -> Failure:
    return Failure(step, number, "/x", os.strerror(number))


@pytest.mark.parametrize(
    ("shim", "container_code", "exec_code", "words"),
    [
        (not_found_failure("x"), 127, 127, 'exec: "x": executable file not found in $PATH'),
        (failed(EXEC, errno.EACCES), 126, 126, 'exec: "x": permission denied'),
        (failed(EXEC, errno.ENOEXEC), 126, 126, "xec format error"),
        (failed(ENTER_CWD, errno.ENOENT), 126, 127, "working directory"),
        (failed("mount", errno.ENOENT), 128, 126, "cannot mount"),
    ],
)
def test_the_cause_decides_the_exit_code(shim: Failure, container_code: int, exec_code: int, words: str) -> None:
    message = start_error_text(shim.to_dict())
    failure = start_failure_of(StartFailed(message, shim.step, shim.errno)) or StartFailure()
    text, code = container_error(failure, message, "x")
    assert code == container_code and words in text
    text, code = exec_error(failure, message, "x", "/x")
    assert code == exec_code and words in text


def test_the_wording_of_a_message_decides_nothing() -> None:
    message = "cannot mount: /srv/working directory: no such program"
    assert start_failure_of(StartFailed(message, "mount", errno.ENOENT)) is None
    assert container_error(StartFailure(), message, "x") == (message, 128)


def test_an_unknown_user_is_named() -> None:
    failure = start_failure_of(err := UnknownUser("ann"))
    assert exec_error(failure, str(err), "x", "")[0].startswith("unable to find user ann:")


@pytest.mark.parametrize(
    ("refuse", "flag"),
    [
        (lambda: extensions.wants_init({extensions.INIT: "true"}, "vax"), "--init"),
        (lambda: needs._parse_request("x", (0, 0)), "--userns"),
        (lambda: extensions.requested_network(SHARED_NETWORK_ON_THE_HOST), "--network"),
    ],
)
def test_an_error_names_the_flag_instead_of_the_annotation_behind_it(refuse, flag):
    with pytest.raises(InvalidConfig) as refusal:
        refuse()
    message = str(to_engine_error(CallFailed("INVALID_ARGUMENT", str(refusal.value))))
    assert message.startswith(f"{flag}: ") and "dev.knarr" not in message
