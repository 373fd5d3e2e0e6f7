"""The parsers, each with the errors that it documents and with valid examples."""

import asyncio
import copy
import io
import json
import ssl
import tarfile
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple
from unittest.mock import Mock, patch

import yaml

from knarr.control.api import codec, defaults
from knarr.control.api.cel import checker, program
from knarr.control.api.cel.budget import ExpressionError
from knarr.control.api.errors import BadRequest
from knarr.control.api.formats import cron, indexes, jsonpath, quantity, selectors, times
from knarr.control.api.formats.selector_parser import SelectorError
from knarr.control.api.kinds import by_name
from knarr.control.api.patching.patch import PatchError, apply_operations
from knarr.control.api.validation import validate_new
from knarr.control.apiserver.rest.bodies import decode_object
from knarr.control.apiserver.rest.negotiation import PROTOBUF
from knarr.cri_runtime.build import expansion, instructions, parser, plan
from knarr.cri_runtime.build.context.ignore import Ignore
from knarr.cri_runtime.build.errors import BuildError
from knarr.cri_runtime.images.client.challenges import parse_challenges
from knarr.cri_runtime.images.errors import ImageInputError
from knarr.cri_runtime.images.oci import manifest, reference
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.kustomize import build
from knarr.ctl.lib.printing import templates
from knarr.ctl.projects.compose import interpolation, loader
from knarr.dns.server import Resolver
from knarr.formats import go_json, http_head, units
from knarr.linux import linker_cache
from knarr.proxy.ingress.http2.fields import interpret
from knarr.rpc.http2 import core, frames, headers
from knarr.rpc.x509.certificate import Certificate
from knarr.streams.spdy.codec import Spdy, SpdyError
from knarr.streams.websocket import frames as websocket_frames
from knarr.streams.websocket.connection import WebSocket
from knarr.trees import tar_reader
from knarr.trees.chunks import ChunkReader
from knarr.trees.entry import BadArchive

DOCUMENTS = yaml.safe_load(Path(__file__).with_name("documents.yaml").read_text())
OBJECTS = DOCUMENTS["objects"]
DEPLOYMENT = OBJECTS[0]


class Parser(NamedTuple):
    parse: Callable[[object], object]
    errors: type[Exception] | tuple[type[Exception], ...]
    examples: list[object]
    cost: int = 1
    """Roughly how many tenths of a millisecond an input takes. A costly parser gets fewer inputs."""


def ignore(*_):
    pass


def as_json(parse):
    return lambda document: parse(json.dumps(document).encode())


def create_object(kind_name, data, content_type):
    """Do what the API server does with the body of a POST request before it stores the object."""
    kind = by_name(kind_name)
    obj = decode_object(kind, kind.message, data, content_type, "Warn").obj
    defaults.set_defaults(obj, kind)
    validate_new(obj, kind)


def request_parsers(example):
    name = example["kind"].lower()
    create = as_json(lambda data: create_object(name, data, "application/json"))
    envelope = codec.to_envelope(codec.from_json(example))
    return {
        f"{name}-json": Parser(create, BadRequest, [example], 8),
        f"{name}-protobuf": Parser(lambda data: create_object(name, data, PROTOBUF), BadRequest, [envelope], 8),
    }


def in_directory(parse):
    def save_and_parse(files):
        with tempfile.TemporaryDirectory() as directory:
            for name, document in files.items():
                Path(directory, name).write_text(json.dumps(document, ensure_ascii=False))
            parse(Path(directory))

    return save_and_parse


def kustomize(directory):
    with patch.dict("os.environ", KNARR_KUSTOMIZE_DELEGATED="1"):  # otherwise an installed kubectl could take over
        build.build(directory)


def read_tar(data):
    for entry in tar_reader.read_tar(ChunkReader(iter([data]))):
        next(iter(entry.content or ()), None)


def tar_example(tar_format):
    """Return an archive whose headers' checksums the parser's wrapper repairs after the damage."""
    file = io.BytesIO()
    with tarfile.open(fileobj=file, mode="w", format=tar_format) as archive:
        member = tarfile.TarInfo("é" * 60)
        member.size, member.uid, member.mtime = 3, 1 << 30, 1.5
        archive.addfile(member, io.BytesIO(b"abc"))
    return file.getvalue()[: 4 * tarfile.BLOCKSIZE]


def with_checksums(data):
    """Repair the checksums of a damaged archive, or else the parser would look no further."""
    blocks = [data[start : start + tarfile.BLOCKSIZE] for start in range(0, len(data), tarfile.BLOCKSIZE)]
    for index in range(0, len(data) // tarfile.BLOCKSIZE, 2):
        before, after = blocks[index][:148], blocks[index][156:]
        blocks[index] = before + b"%06o\0 " % sum(before + b" " * 8 + after) + after
    return b"".join(blocks)


def receive_http2(data):
    blocks = headers.BlockReader(interpret)

    class Server(core.Events):
        def on_open(self, id, block, ends):
            blocks.read(block)
            connection.streams[id] = core.Stream(id, 100)

    connection = core.Core(Server(), False, lambda: 0.0)
    connection.receive(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + data)


def receive_websocket(data, is_client):
    async def receive():
        reader = asyncio.StreamReader()
        reader.feed_data(data)
        reader.feed_eof()
        return [message async for message in WebSocket(reader, Mock(), is_client=is_client)]

    loop = asyncio.new_event_loop()  # asyncio.run would replace the current loop of the other tests
    try:
        return loop.run_until_complete(receive())
    finally:
        loop.close()


def websocket_example(key):
    first = websocket_frames.encode_frame(websocket_frames.TEXT, b"frag", key)
    rest = [(websocket_frames.PING, b"?"), (websocket_frames.CONTINUATION, b"ment"), (websocket_frames.BINARY, b"")]
    rest += [(websocket_frames.CLOSE, b"\x03\xe8")]
    unfinished = bytes([websocket_frames.TEXT]) + first[1:]
    return unfinished + b"".join(websocket_frames.encode_frame(opcode, payload, key) for opcode, payload in rest)


def spdy_example():
    peer = Spdy()
    return peer.open(1, {"streamtype": "stdin"}) + peer.ping(3) + peer.data(1, b"hi") + peer.reset(1) + peer.go_away()


def answer_dns(query):
    resolver = Resolver(None)
    resolver.find = ignore
    resolver.resolve_locally(query)


def certificate_example():
    pem = Path(__file__).with_name("certificate.pem").read_text()
    return ssl.PEM_cert_to_DER_cert(pem)


HTTP2_FRAMES = [  # the type, flags, stream and payload of each frame
    (4, 0, 0, b"\0\1\0\0\2\0"),
    (1, 0x08, 1, b"\2\x82\x87\0\0"),
    (9, 0x04, 1, b"\x85\x41\3web\x40\1x\1y"),
    (8, 0, 0, b"\0\0\1\0"),
    (0, 0x01, 1, b"body"),
    (2, 0, 3, b"\0\0\0\1\7"),
    (6, 0, 0, b"12345678"),
    (3, 0, 1, b"\0\0\0\x08"),
    (7, 0, 0, b"\0\0\0\1\0\0\0\0bye"),
]
DNS_QUERY = b"\x12\x34\1\0\0\1\0\0\0\0\0\1\3web\4shop\3svc\7cluster\5local\0\0\x21\0\1\0\0\x29\4\xd0\0\0\0\0\0\0"
CEL = [
    "[3, 1].exists_one(n, n % 2 == 1) || 'ab'.matches('^(a|b){2}$') ? 0x10u : uint(2.5e1)",
    "timestamp('2020-05-06T07:08:09Z').getDayOfYear('-02:30') - duration('90m').getHours() / int('7')",
    "'%s: %.1e %b %o'.format([[1], 2.5, 3, 4]).replace('a', 'b', 1).substring(2).charAt(1)",
    "quantity('200m').sub(1).isInteger() && semver('1.0.0-rc.1').isLessThan(semver('2.0.0'))",
    "cidr('192.0.2.0/24').containsIP('192.0.2.1') && url('http://a:1/?b=c').getQuery()['b'][0] == 'c'",
    "{1: b'\\377'}[?2].orValue(bytes('\\u00df')).size() in [2, 1].map(n, -n).slice(0, 1)",
]
TEMPLATES = [
    '{{range $n, $c := .spec.template.spec.containers}}{{printf "%2d %-8.3s %q %6.1f" $n $c.name "x" 2.5}}{{end}}',
    '{{define "k"}}{{.kind | len}}{{end}}{{with .}}{{template "k" .}}{{else}}-{{end -}} {{slice "abc" 1 2}} {{1e3}}',
    '{{if or (ge 2 0x1) (not .kind)}}{{index .spec.template.spec.volumes 0 "name" | html}}{{end}}{{/* x */}}',
]
JSON_PATHS = [
    '{range .spec.template.spec.containers[*]}{.name}{"\\n"}{end}',
    "{..ports[?(@.containerPort>=80)].name}{..env[0:2:1]['name']}{..volumes[-1]} {7}",
]
DOCKERFILES = [
    "# escape=\\\nARG BASE=a\nFROM ${BASE:+b}:1 AS build\n"
    "RUN --mount=type=secret,id=a,mode=0400,uid=5 <<EOF\nmake\nEOF\n"
    'FROM build\nCOPY --from=0 --chown=1:2 --chmod=u+x ["a", "/b"]\n',
    'FROM a\nENV A="b $C" \\\n D=e\nEXPOSE 53/udp 80-82\n'
    "HEALTHCHECK --timeout=1.5s --retries=2 CMD true\nSTOPSIGNAL 15\n"
    'ONBUILD RUN ["a"]\nUSER 1\nWORKDIR /a\nVOLUME /b\n',
]
YAML = [
    "base: &b {i: 0o17, f: -1.5e3, t: 2020-05-06}\nmore: {<<: *b, 2: !!str 3}\n"
    "text: >-\n  a\n  b\n---\nb: !!binary eA==",
    '{"list": [1, 0.5, "\\u00df", null]}',
]
JSON_SCHEMA = {
    "Name": str,
    "Size": int,
    "Tags": [str],
    "Labels": go_json.Map(str),
    "Next": go_json.Pointer({"A": bool}),
}
JSON_TEXT = '{"name": "\\ud83d\\udc0b", "SIZE": 12, "Tags": ["a", null], "Labels": {"a": "b"}, "Next": {"A": true}}'
VARIABLES = {"HOME": "/home/" + "a" * 50}

PARSERS = {
    "quantity": Parser(quantity.canonical, quantity.QuantityError, ["1.25Mi", "300m", "-2e6", "+.1E-1"]),
    "cron": Parser(
        lambda text: cron.parse(text).next_after(1.6e9),
        cron.CronError,
        ["0-30/10 4 ? FEB,dec mon-5", "@every 2m5s", "@weekly"],
    ),
    "label-selector": Parser(selectors.parse_labels, SelectorError, ["app=web,!old,a.b/c notin (x,y),size<3"]),
    "field-selector": Parser(selectors.parse_fields, SelectorError, ["metadata.name==a\\=b,spec.nodeName!=c"]),
    "time": Parser(times.parse_rfc3339, times.TimeError, ["2020-05-06T07:08:09.5-02:30", "9999-12-31T23:59:59Z"]),
    "indexes": Parser(lambda text: indexes.parse(text, 10), indexes.IndexesError, ["0,2-4,9"]),
    "duration": Parser(units.duration_s, ValueError, ["2h45m0.5s", "+3us"]),
    "http-head": Parser(http_head.parse_response_head, ValueError, ["HTTP/1.1 404 Not Found\r\nA: b\r\n\r\n"]),
    "size": Parser(units.parse_size, ValueError, ["2.5MiB", "64m"]),
    "jsonpath": Parser(lambda text: jsonpath.render(text, DEPLOYMENT), jsonpath.JSONPathError, JSON_PATHS),
    "go-template": Parser(lambda text: templates.fill("go-template", text, DEPLOYMENT, True), CtlError, TEMPLATES, 3),
    "go-json": Parser(
        lambda text: go_json.conform(go_json.loads(text, JSON_SCHEMA), JSON_SCHEMA), ValueError, [JSON_TEXT]
    ),
    "cel": Parser(lambda text: program.evaluate(text, {}), ExpressionError, CEL, 5),
    "cel-types": Parser(lambda text: checker.check(text, {}), ExpressionError, CEL, 5),
    "yaml": Parser(codec.yaml_documents, codec.DecodeError, YAML, 3),
    "json-patch": Parser(
        lambda operations: apply_operations(copy.deepcopy(DEPLOYMENT), operations), PatchError, [DOCUMENTS["patch"]], 2
    ),
    **{name: entry for example in OBJECTS for name, entry in request_parsers(example).items()},
    "dockerfile": Parser(
        lambda text: plan.plan_build(instructions.read(parser.parse(text.encode())), {}), BuildError, DOCKERFILES, 8
    ),
    "dockerfile-word": Parser(
        lambda text: expansion.expand(text, VARIABLES),
        expansion.WordError,
        ["${HOME%%a*b}\"${B:-$HOME}\"'$C'${HOME#/?}${HOME/a*/b}${HOME?unset}"],
        2,
    ),
    "dockerignore": Parser(
        lambda text: Ignore.read(text.encode()).excludes("src/a/" + "a" * 50),
        BuildError,
        ["src/**/*a.py\n!**/[^b-d]?\n/x/../\\[y"],
        3,
    ),
    "image-reference": Parser(reference.normalize, ImageInputError, ["[::1]:5000/a__b/c:v1", "a@sha256:" + "0" * 64]),
    "image-config": Parser(as_json(manifest.parse_config), ImageInputError, [DOCUMENTS["image_config"]], 2),
    "image-manifest": Parser(as_json(manifest.parse_document), ImageInputError, DOCUMENTS["image_manifests"], 2),
    "challenge": Parser(lambda text: parse_challenges([text]), (), ['Bearer realm="a\\"b",scope=c, Basic realm=d']),
    "tar": Parser(
        lambda data: read_tar(with_checksums(data)),
        BadArchive,
        [tar_example(tarfile.PAX_FORMAT), tar_example(tarfile.GNU_FORMAT)],
    ),
    "env-file": Parser(
        lambda text: interpolation.parse_env_file(text, VARIABLES, ignore),
        ValueError,
        ["A=${HOME:+${B-c}}$$ # d\nexport E='f'\nG: \"h\\t$A\""],
    ),
    "compose": Parser(
        in_directory(lambda directory: loader.load(loader.Options(), directory, VARIABLES, ignore)),
        CtlError,
        [{"compose.yaml": DOCUMENTS["compose"]}],
        50,
    ),
    "kustomize": Parser(
        in_directory(kustomize),
        CtlError,
        [{"kustomization.yaml": DOCUMENTS["kustomization"], "web.yaml": DEPLOYMENT}],
        50,
    ),
    "x509": Parser(Certificate, ValueError, [certificate_example()]),
    "spdy": Parser(lambda data: list(Spdy().feed(data)), SpdyError, [spdy_example()]),
    "http2": Parser(receive_http2, frames.H2ConnectionError, [b"".join(frames.frame(*row) for row in HTTP2_FRAMES)]),
    "websocket-server": Parser(lambda data: receive_websocket(data, False), (), [websocket_example(b"mask")], 8),
    "websocket-client": Parser(lambda data: receive_websocket(data, True), (), [websocket_example(b"")], 8),
    "dns": Parser(answer_dns, (), [DNS_QUERY]),
    "linker-cache": Parser(
        linker_cache.parse, (), [linker_cache.encode([linker_cache.Entry("libc.so.6", "/lib/libc.so.6", 0x303)])]
    ),
}
