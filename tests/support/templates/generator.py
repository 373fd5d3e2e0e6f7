"""Generates Go templates, JSONPath templates and custom columns from their grammars. Pure.

``support/grammar.py`` explains the notation. Most templates are well typed, so that they print something. Some have a
value of the wrong type, and some have lost a character.
"""

import random

from support.grammar import expand

Case = tuple[str, str]
"""A format of kubectl or a command of docker, and the template for it."""

DAMAGED_SHARE = 0.08
GO = {
    "template": ["@node", "@node", "@node@text@node", '{{define "t"}}<{{.}}>{{end}}{{template "t"« @value»}}'],
    "text": ["", " ", "-", " a \n", "\\t", "\t", "é}"],
    "open": ["{{", "{{", "{{ ", "{{- "],
    "close": ["}}", "}}", " }}", " -}}"],
    "node": [
        *["@open@pipeline@close"] * 9,
        "{{if⟨ ¦ ¦⟩@value}}@node«{{else if @test}}b»«{{else}}c»@open end@close",
        "{{if @test}}yes{{else}}no{{end}}",
        "{{with⟨ ¦ ¦ $w := ¦⟩@value}}{{.}}«{{else with @string}}{{.}}»«{{else}}none»{{end}}",
        "{{range⟨ ¦ ¦⟩⟨@list¦@map¦@list¦3⟩}}«{{if .}}{{⟨break¦continue⟩}}{{end}}»{{«println ».}}«{{else}}-»{{end}}",
        "{{range $k,« »$v« »:=« »⟨@list¦@map⟩@close«{{if $k}},{{end}}»{{$k}}={{$v}}@text{{end}}«{{len $k}}»",
        "{{$x := @pipeline}}«{{if @test}}{{$x ⟨=¦:=⟩ @value}}{{end}}»{{$x}}",
        "@open/* a }} */@close",
        '{{block "b" @value}}{{⟨.¦$⟩}}{{end}}',
        *["@idiom"] * 3,
    ],
    "pipeline": ["@value", "@value", "@call", "@call", "@test", "@value« »|« »⟨print¦len¦not¦html¦printf `%v.`⟩"],
    "value": ["@string", "@string", "@number", "@list", "@map", "@other", "@constant"],
    "constant": ["true", "false", "nil", "1.5", "1e3", "0x1F", "'a'", "-0", "0o17", "1_000", '""'],
    "string": [*["«$»@word"] * 5, '"a b"', "`x<y`", r'"\"\u00e9"', "(print @value)"],
    "number": ["@count", "@count", "0", "2", "-1", "(len ⟨@list¦@map¦@string⟩)"],
    "relation": ["eq", "eq", "ne", "lt", "le", "gt", "ge"],
    "test": [
        *("@relation @string @string", "@relation @number @number", "eq @value @value« @value»", "not @value"),
        "⟨and¦or⟩ @value ⟨@value¦(@test)⟩",
    ],
    "call": [
        *("⟨print¦println¦html¦js¦urlquery⟩ @value« @value»", "len @value", "index @list ⟨0¦0¦1¦9⟩"),
        *('index @map "⟨app¦a.b/c¦none¦80/tcp⟩"', "slice ⟨@word¦@list⟩ ⟨0¦1⟩« 1»", "@addition", "@addition"),
        'printf "%«-»«12»«.3»⟨s¦s¦q¦v¦x¦d⟩|%«+»«05»⟨d¦d¦v¦x¦s¦f⟩" @string @number',
        'printf "%⟨v¦+v¦s¦q⟩« %v»" @value',
    ],
}
KUBECTL = {
    "pod": ["(index .items ⟨0¦1⟩)"],
    "string": [".kind", *["@word"] * 4, *GO["string"][5:]],
    "word": ["@pod.⟨metadata.name¦status.phase¦metadata.annotations.note¦metadata.labels.app¦spec.nodeName⟩"],
    "count": ["@pod.spec.⟨priority¦activeDeadlineSeconds⟩"],
    "list": ["@pod.⟨spec.containers¦status.conditions¦spec.tolerations⟩", "(index @pod.spec.containers 0).args"],
    "map": ["@pod.metadata.⟨labels¦annotations⟩", ".metadata", "@pod.spec.securityContext"],
    "other": [".none«.x»", "@pod.spec.hostNetwork", "(index @pod.status.conditions 0).lastProbeTime«.x»", ".kind.x"],
    "addition": ['exists @pod "⟨spec¦none⟩" "hostNetwork"', "base64decode ⟨@string¦@pod.data.password⟩"],
    "idiom": ["{{range« ».items}}{{range« ».spec.containers}}{{⟨.name¦.ports¦$.kind¦.env¦.x.y⟩}}@text{{end}}{{end}}"],
}
DOCKER = {
    "addition": [
        *("json @value", "json @value", "⟨upper¦lower¦title⟩ @string", 'join @list ","', 'split @string "⟨/¦:¦⟩"'),
        *("truncate @word ⟨3¦99⟩", "pad @string 1 2"),
    ]
}
ROWS = {
    "template": ["«table »@node«\\t@node»«@text@node»"],
    "count": ["(len @word)"],
    "list": ['(split @word "⟨,¦:⟩")'],
    "map": ["@list"],
    "other": ["@word", "@word", ".None"],
    "idiom": ["{{@word}}\\t{{@word}}", '{{.Label "⟨app¦a.b/c¦none⟩"}}'],
}
COMMANDS = {
    "container inspect": {
        "word": [".⟨Name¦Path¦ID¦Id¦Image¦Created¦State.Status¦Config.User¦Config.Labels.app¦Config.StopSignal⟩"],
        "count": [".⟨State.ExitCode¦RestartCount¦HostConfig.Memory¦HostConfig.ShmSize¦HostConfig.Nano⟨CPUs¦Cpus⟩⟩"],
        "list": [".⟨Args¦Mounts¦Config.⟨Env¦Cmd¦Entrypoint⟩¦HostConfig.⟨Binds¦CapAdd¦DNS¦Dns¦Ulimits¦Devices⟩⟩"],
        "map": [".⟨Config.⟨Labels¦ExposedPorts¦Volumes⟩¦NetworkSettings.Ports¦HostConfig.⟨PortBindings¦Tmpfs⟩⟩"],
        "other": [".⟨State.Running¦None¦HostConfig.⟨RestartPolicy¦LogConfig⟩¦Config.Healthcheck«.Interval»⟩"],
        "idiom": [
            "{{range« ».NetworkSettings.Networks}}{{«json ».⟨IPAddress¦Aliases¦DNSNames¦⟩}}{{end}}",
            "{{range .Mounts}}{{.⟨Name¦Source¦RW¦Type⟩}}@text{{end}}",
            "{{range $p, $c := .NetworkSettings.Ports}}{{if $c}}{{$p}}{{(index $c 0).Host⟨Port¦Ip¦IP⟩}}{{end}}{{end}}",
            "{{if .State.Health}}{{.State.Health.Status}}{{end}}",
            "{{json .⟨State¦Config¦HostConfig¦NetworkSettings¦State.Health¦⟩}}",
        ],
    },
    "image inspect": {
        "word": [".⟨Id¦ID¦Os¦Architecture¦Author¦Created¦Variant¦Config.User¦Config.WorkingDir⟩"],
        "count": [".Size"],
        "list": [".⟨RepoTags¦RepoDigests¦RootFS.Layers¦Config.Env¦Config.Entrypoint⟩"],
        "map": [".Config.⟨Labels¦ExposedPorts¦Volumes⟩"],
        "other": [".⟨RootFS¦Config.Healthcheck¦None¦Metadata.LastTagTime⟩"],
        "idiom": ["{{json .⟨Config¦RootFS¦⟩}}"],
    },
    "network inspect": {
        "word": [".⟨Id¦ID¦Name¦Driver¦IPAM.Driver⟩"],
        "count": ["(len .Containers)"],
        "list": [".IPAM.Config"],
        "map": [".⟨Labels¦Options¦Containers⟩"],
        "other": [".⟨IPAM¦Internal¦Created⟩"],
        "idiom": ["{{(index .IPAM.Config 0).⟨Subnet¦Gateway¦IPRange⟩}}", "{{json .}}"],
    },
    "volume inspect": {
        **ROWS,
        "template": GO["template"],
        "word": [".⟨Name¦Mountpoint¦CreatedAt⟩"],
        "map": [".⟨Labels¦Options⟩"],
    },
    "ps": {**ROWS, "word": [".⟨ID¦Names¦Image¦Command¦CreatedAt¦Ports¦State¦Labels¦Mounts¦LocalVolumes¦Networks⟩"]},
    "images": {**ROWS, "word": [".⟨ID¦Repository¦Tag¦Digest¦CreatedAt¦Size⟩"]},
    "network ls": {**ROWS, "word": [".⟨ID¦Name¦Driver¦Scope¦IPv4¦IPv6¦Internal¦Labels¦CreatedAt⟩"]},
    "volume ls": {**ROWS, "word": [".⟨Name¦Driver¦Scope¦Mountpoint¦Labels¦Links¦Size⟩"]},
}
JSONPATH = {
    "template": [
        *["«a=»{« »«$».items@subscript@path« »}«@text»"] * 3,
        *["{range« ».items@subscript}{⟨¦¦@¦$⟩@path}@text«{@path}»⟨{end}¦{end}¦{ end }¦⟩"] * 2,
        "{range .items[*]}{range .spec.containers⟨[*]¦[*]¦⟩}{@container}@text{end}@text⟨{end}¦{end}¦⟩",
        "{⟨..⟨image¦name¦ports[0]¦args[*]⟩¦.kind¦kind¦.¦¦['kind']¦.items.[0]¦.kind 'a'¦.metadata.*¦1¦true⟩}",
    ],
    "text": [" ", ",", "\\n", r'{"\n"}', r"{'\t'}", '{"}"}', r'{"\u00e9\""}', "}"],
    "subscript": ["[*]", "[*]", "[0]", "[⟨1¦-1¦¦5¦0,1¦1, 0⟩]", "[⟨¦0¦1¦-1⟩:⟨¦¦1¦2¦-1¦9⟩«:2»]", "[?(@condition)]"],
    "condition": [
        "@.⟨name¦metadata.name¦status.phase¦type⟩« »⟨==¦==¦!=¦>¦=⟩« »⟨\"web\"¦'web'¦\"Running\"¦'Ready'¦'a)b'¦web¦1⟩",
        "@.⟨spec.priority¦ports[0].containerPort¦ports[*].containerPort⟩⟨==¦<¦>=¦!=⟩⟨0¦80¦1.5¦'80'¦@.spec.priority⟩",
        "@.⟨spec.hostNetwork«==true»¦ports¦metadata.labels.a\\.b/c¦args[1]¦lastProbeTime⟩",
    ],
    "path": [
        *[".spec.containers@subscript@container"] * 2,
        ".metadata.⟨name¦labels¦labels.*¦annotations«.note»¦none«.x»¦name[0]⟩",
        ".metadata.labels⟨.a\\.b/c¦.a.b/c¦['a\\.b/c']¦['app']¦.'app'⟩",
        ".status.conditions«@subscript»«.⟨status¦lastProbeTime⟩»",
        ".spec.⟨priority¦hostNetwork¦activeDeadlineSeconds¦securityContext¦tolerations«[*]»¦.image⟩",
        "⟨['metadata.name'«, 'status.phase'»]¦.metadata['name'«,'namespace'»]¦.status['phase']⟩",
    ],
    "container": [".name", ".image", ".args«@subscript»", ".ports[*].containerPort", "['name','image']", ""],
}
COLUMNS = {
    "template": ["@column«,@column»«,@column»"],
    "column": ["⟨NAME¦a b¦¦É⟩:⟨@path¦@path¦@path¦{@path}¦metadata.name¦{kind}¦⟩"],
}
KUBECTL_GRAMMARS = {
    "go-template": GO | KUBECTL,
    "jsonpath": JSONPATH,
    "jsonpath-as-json": JSONPATH,
    "custom-columns": JSONPATH | COLUMNS,
}
DOCKER_GRAMMARS = {command: GO | DOCKER | rules for command, rules in COMMANDS.items()}
WEIGHTS = {"go-template": 5, "jsonpath": 4, "custom-columns": 2, "container inspect": 8, "image inspect": 2, "ps": 4}


def generate(grammars: dict[str, dict[str, list[str]]], seed: int, count: int) -> list[Case]:
    """Return ``count`` cases for ``KUBECTL_GRAMMARS`` or ``DOCKER_GRAMMARS``."""
    rng = random.Random(seed)
    cases = []
    for _ in range(count):
        (name,) = rng.choices([*grammars], [WEIGHTS.get(name, 1) for name in grammars])
        template = expand("@template", grammars[name], rng)
        if rng.random() < DAMAGED_SHARE:
            at = rng.randrange(len(template))
            template = template[:at] + template[at + 1 :]
        cases.append((name, template))
    return cases
