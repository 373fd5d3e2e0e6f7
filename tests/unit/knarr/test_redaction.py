"""Redaction hides secrets in logs, events and errors, and keeps the rest readable."""

import json
import logging

import pytest

from knarr.formats.redaction import redact
from knarr.processes.process import PACKAGE_LOGGERS, configure_logging


@pytest.fixture(autouse=True)
def logging_as_before() -> object:
    root = logging.getLogger()
    handlers = root.handlers[:]
    level = root.level
    loggers = [logging.getLogger(name) for name in PACKAGE_LOGGERS]
    yield
    root.handlers[:] = handlers
    root.setLevel(level)
    for logger in loggers:
        logger.setLevel(logging.NOTSET)


@pytest.mark.parametrize(
    "text",
    [
        "cannot fetch https://user:hunter2@example.com/x.git: 401",
        "cannot fetch https://hunter2@example.com/x.git",
        "store postgres://app:hunter2@db:5432/main",
        "redis://:hunter2@cache",
        "Unsupported proxy syntax in 'http://me:a/b#hunter2@proxy:3128'",
        "https://me:hunter2'?@example.com",
        "GET https://cdn.example.com/blob?X-Amz-Signature=hunter2&X-Amz-Expires=60",
        "GET https://example.com/?a=1&access_token=hunter2",
        "Authorization: Basic hunter2",
        "{'Authorization': 'Bearer hunter2'}",
        "[(b'authorization', b'Bearer hunter2')]",
        json.dumps({"msg": 'sent "authorization": "Basic hunter2"'}),
        "sent Bearer hunter2hunter2hunter2",
        "the token eyJhbGciOiJSUzI1NiJ9.eyJzdWIiOiJodW50ZXIyIn0.hunter2 has expired",
    ],
)
def test_secrets_are_masked(text: str) -> None:
    redacted = redact(text)
    assert "hunter2" not in redacted and "xxxxx" in redacted
    assert redact(redacted) == redacted


@pytest.mark.parametrize(
    "text",
    [
        "pulling registry.example.com:5000/app@sha256:0a1b2c",
        "cloning ssh://git@example.com/x and git@example.com:x.git",
        "serving listen=http://127.0.0.1:2379 tokens=3",
        "basic authentication is on; mail me@example.com",
        "GET http://127.0.0.1:5000/v2/app@sha256:0a1b2c and http://[::1]:80/a@b",
        "see https://example.com/@scope/package?q=a@b",
    ],
)
def test_other_text_is_unchanged(text: str) -> None:
    assert redact(text) == text


@pytest.mark.parametrize("log_format", ["text", "json"])
def test_logs_at_any_level_contain_no_credentials(log_format: str, capsys: pytest.CaptureFixture[str]) -> None:
    """Libraries log the data that they handle: hpack logs every header that it decodes."""
    import hpack

    configure_logging("store", log_format, "debug")
    block = hpack.Encoder().encode([("token", "hunter2.17"), ("authorization", "hunter2")])
    hpack.Decoder().decode(block)
    logging.getLogger("knarr.raftstore.peers").debug("fetching", extra={"url": "http://a:hunter2@b"})
    try:
        raise ValueError("bad answer of https://a:hunter2@b")
    except ValueError:
        logging.getLogger("control").exception("failed")
    output = capsys.readouterr().err
    assert "fetching" in output and "bad answer" in output and "hunter2" not in output
    configure_logging("store", log_format, "error")
    logging.getLogger("control").warning("not told")
    assert not capsys.readouterr().err
