"""The Common Expression Language: values, errors, types and limits."""

import contextlib
import random
import re

import pytest

from knarr.control.api.cel.budget import Budget, CostLimitExceeded, ExpressionError, NoOverload
from knarr.control.api.cel.checker import check
from knarr.control.api.cel.library import OVERLOADS
from knarr.control.api.cel.program import evaluate
from knarr.control.api.cel.types import BOOL
from knarr.control.api.validation import validate
from knarr.protos.k8s.resource_v1_pb2 import DeviceClass

TRUE = r"""
1 + 2 * 3 == 7 && -7 / 2 == -3 && -7 % 2 == -1 && 0x10 == 16 && 7u / 2u == 3u && 1.0 / 0.0 > 1e308
1 < 1.5 && 2u > 1 && dyn(1) == 1.0 && dyn(1) != true && dyn([1]) == [1u] && dyn('a') != 1
(1 / 0 == 0 || true) && !(1 / 0 == 0 && false) && [0, 1].exists(n, 1 / n == 1) && (true ? 1 : 1 / 0) == 1
'\u00e9\x41\101\n' == "éAA\n" && r'\n' == '\\n' && b'\xff'.size() == 1 && '''a'b''' == "a'b" && size('é') == 1
int('-12') == -12 && int(2.9) == 2 && double('1e3') == 1000.0 && uint(3) == 3u && bool('true') && bytes('a') == b'a'
string(1.0) == '1' && string(0.25) == '0.25' && string(1e6) == '1e+06' && string(true) == 'true' && string(2u) == '2'
type(1) == int && type('') == string && type([]) == list && type(null) == null_type && type(type(1)) == type
'a' in {'a': 1} && 2 in [1, 2] && !(3 in [1, 2]) && {'a': 1}.a == 1 && has({'a': 1}.a) && !has({'a': 1}.b)
!(dyn(true) in {1: 'a'}) && !{false: 'a'}[?dyn(0)].hasValue() && dyn({1: 2}) != {true: 2} && {1: 2}[dyn(1u)] == 2
[1, 2, 3].filter(n, n > 1).map(n, n * 2) == [4, 6] && [1, 2, 3].map(n, n > 2, -n) == [-3] && [1] + [2] == [1, 2]
[1, 2].exists_one(n, n == 2) && ![2, 2].exists_one(n, n == 2) && {'a': 1}.all(key, key == 'a') && [].all(n, false)
[[1, 2], [3]].all(n, n.all(n, n > 0) && n.size() > 0)
[5, 6].all(index, n, n == index + 5) && {'a': 'b'}.exists(key, value, key < value) && [7, 7].existsOne(i, n, i == 1)
[5, 6].transformList(i, n, i + n) == [5, 7] && [5, 6].transformList(i, n, i > 0, n) == [6]
{'a': 1}.transformMap(k, v, v + 1) == {'a': 2} && {'a': 'b'}.transformMapEntry(k, v, {v: k}) == {'b': 'a'}
{'a': 1}.?a.value() == 1 && !{'a': 1}.?b.hasValue() && {'a': {'b': 1}}.?c.b.orValue(2) == 2 && [1][?3].orValue(0) == 0
{'a': 1}[?'b'].or(optional.of(3)) == optional.of(3) && optional.of(1).orValue(1 / 0) == 1
[?optional.none(), ?optional.of(1), 2] == [1, 2] && {?'a': optional.ofNonZeroValue(''), 'b': 'c'} == {'b': 'c'}
optional.of(1).optMap(n, n + 1).value() == 2 && !optional.of([1]).optFlatMap(l, l[?1]).hasValue()
[1, 2].first().value() == 1 && [1, 2].last().value() == 2 && optional.unwrap([optional.of(1), optional.none()]) == [1]
timestamp('2026-03-01T00:00:00+01:00') + duration('90m') == timestamp('2026-03-01T00:30:00Z')
timestamp('2026-03-01T00:30:00Z').getDayOfWeek() == 0 && timestamp('2026-03-01T00:30:00Z').getMonth('-01:00') == 1
timestamp('2026-07-01T00:00:00Z').getHours('Europe/Oslo') == 2 && int(timestamp('1970-01-01T00:01:00Z')) == 60
string(duration('1m0.5s')) == '60.5s' && duration('2h').getMinutes() == 120 && duration('-1s') < duration('0')
string(timestamp('2026-01-02T03:04:05.60Z')) == '2026-01-02T03:04:05.6Z' && duration('1.5s').getMilliseconds() == 1500
'knarr'.charAt(1) == 'n' && 'knarr'.indexOf('r') == 3 && 'knarr'.lastIndexOf('r') == 4 && 'aba'.indexOf('a', 1) == 2
'ÄbC'.lowerAscii() == 'Äbc' && 'äb'.upperAscii() == 'äB' && ' a\n'.trim() == 'a' && 'knarr'.substring(1, 3) == 'na'
'a.b.c'.replace('.', '/', 1) == 'a/b.c' && 'a,b,c'.split(',', 2) == ['a', 'b,c'] && ['a', 'b'].join('-') == 'a-b'
'ab'.split('') == ['a', 'b'] && 'ab'.startsWith('a') && 'ab'.endsWith('b') && 'abc'.contains('b')
'%s has %d, %.2f %x%%'.format(['a', 2, 0.5, 255]) == 'a has 2, 0.50 ff%' && strings.quote('a"\n') == '"a\\"\\n"'
'%s'.format([{'a': [1, 2]}]) == '{"a":[1, 2]}' && '%s %s'.format([['a'], null]) == '["a"] null'
'abc'.matches('^[[:alpha:]]+$') && !'abc\n'.matches('c$') && matches('é', '^\\pL$')
'abc 123'.find('[0-9]+') == '123' && 'abc'.find('x') == '' && 'a1b22'.findAll('[0-9]*') == ['', '1', '22']
'1, 2, 3, 4'.findAll('[0-9]+').map(x, int(x)).sum() == 10 && '1 2 3'.findAll('(\\d)', 2) == ['1', '2']
['a', 'b'].isSorted() && ![2, 1].isSorted() && [0.25, 0.75].sum() == 1.0 && [2, 3].min() == 2 && ['a', 'b'].max() == 'b'
[1, 2, 1].indexOf(1) == 0 && [1, 2, 1].lastIndexOf(1) == 2 && [1].indexOf(2) == -1
[duration('1s'), duration('1m')].sum() == duration('61s')
[3, 1, 3].distinct().sort() == [1, 3] && [[1], [2, 3]].flatten().reverse() == [3, 2, 1]
lists.range(4).slice(1, 3) == [1, 2] && ['bb', 'a'].sortBy(word, word.size()) == ['a', 'bb']
sets.contains([1, 2], [2]) && sets.equivalent([1, 2, 2], [2, 1]) && !sets.intersects([[1]], [[2]])
url('https://example.com:80/').getHost() == 'example.com:80' && url('https://u:p@[::1]:80/').getHostname() == '::1'
url('https://example.com/path with spaces/').getEscapedPath() == '/path%20with%20spaces/'
url('HTTPS://a.test').getScheme() == 'https' && url('https://a.test').getPort() == '' && url('/a').getHost() == ''
url('/a?k=1&k=2+3&e').getQuery() == {'k': ['1', '2 3'], 'e': ['']} && url('/a%2Fb#c').getEscapedPath() == '/a%2Fb'
isURL('/a') && isURL('mailto:a@b') && !isURL('a/b') && !isURL('https://a:b:c/') && !isURL('') && !isURL('http://a b')
isIP('127.0.0.1') && !isIP('127.0.0.01') && !isIP('::ffff:1.2.3.4') && !isIP('fe80::1%eth0') && !isIP('1.2.3.4/8')
ip.isCanonical('2001:db8::abcd') && !ip.isCanonical('2001:DB8::ABCD') && string(ip('0:0::1')) == '::1'
ip('127.0.0.1').family() == 4 && ip('::1').isLoopback() && ip('::').isUnspecified() && ip('::1') == ip('0::1')
ip('192.168.0.1').isGlobalUnicast() && !ip('255.255.255.255').isGlobalUnicast() && ip('fe80::1').isLinkLocalUnicast()
ip('224.0.0.1').isLinkLocalMulticast() && ip('ff02::1').isLinkLocalMulticast() && !ip('ff05::1').isLinkLocalMulticast()
isCIDR('::1/128') && !isCIDR('::1/129') && !isCIDR('192.168.0.0/33') && !isCIDR('10.0.0.0') && !isCIDR('10.0.0.0/08')
cidr('192.168.0.0/24').containsIP(ip('192.168.0.1')) && !cidr('192.168.0.0/24').containsIP('192.168.1.1')
cidr('192.168.0.0/16').containsCIDR('192.168.10.0/24') && !cidr('10.0.0.0/24').containsCIDR(cidr('10.0.0.0/8'))
cidr('192.168.0.1/24').ip() == ip('192.168.0.1') && cidr('::1/128').prefixLength() == 128
cidr('192.168.0.1/24').masked() == cidr('192.168.0.0/24') && cidr('192.168.0.1/24') != cidr('192.168.0.0/24')
!cidr('::/0').containsIP('10.0.0.1') && string(cidr('10.0.0.1/8')) == '10.0.0.1/8'
isQuantity('1.5Gi') && !isQuantity('1GB') && quantity('500000G').isInteger() && !quantity('1.5').isInteger()
quantity('50k').add(20).sub(quantity('100k')).sub(-50000).asInteger() == 20 && sign(quantity('-1m')) == -1
quantity('9999999999999999999999999999999999999G').asApproximateFloat() > 9e45 && quantity('1Ki') == quantity('1024')
quantity('200M').compareTo(quantity('0.2G')) == 0 && quantity('150Mi').isGreaterThan(quantity('100Mi'))
isSemver('1.0.0') && !isSemver('v1.0') && isSemver('v1.0', true) && !isSemver('1.01.0') && !isSemver('1.0.0-01')
isSemver('1.0.0-0a.0+01') && semver('v01.2', true) == semver('1.2.0') && !isSemver('01.0.0-a')
!isSemver('1.0.0-a..b')
semver('1.2.3').major() == 1 && semver('1.2.3').minor() == 2 && semver('1.2.3').patch() == 3
semver('1.2.3').compareTo(semver('2.0.0')) < 0 && semver('1.0.0-rc.2').isLessThan(semver('1.0.0-rc.10'))
!format.dns1123Label().validate('web').hasValue() && format.dns1123Label().validate('web-').hasValue()
!format.dns1123LabelPrefix().validate('web-').hasValue() && format.dns1035Label().validate('1a').hasValue()
!format.qualifiedName().validate('a.test/b').hasValue() && format.labelValue().validate('a b').hasValue()
format.uuid().validate('x').orValue([]).join('') == 'does not match the UUID format' && !format.named('x').hasValue()
format.named('date').value().validate('2026-13-01').hasValue() && format.byte().validate('!').hasValue()
!format.datetime().validate('2026-01-01T00:00:00Z').hasValue() && format.uri().validate('a').hasValue()
""".strip().splitlines()

ONLY_DOCUMENTED = [
    "ip('2001:db8::abcd').isCanonical() && !ip('2001:DB8::ABCD').isCanonical()",
    "quantity('-1m').sign() == -1",
]
"""The Kubernetes documentation lists these methods, but its API server has only the functions."""

EVALUATION_ERRORS = {
    "9223372036854775807 + 1 > 0": "integer overflow",
    "0u - 1u > 0u": "unsigned integer overflow",
    "1 % 0 == 0": "modulus by zero",
    "[1][1] == 1": "index out of bounds: 1",
    "{'a': 1}.b == 1": "no such key: b",
    "dyn('a') < 1": "no such overload",
    "dyn(1) && true": "no such overload",
    "[0, 1].all(n, 1 / n == 1)": "division by zero",
    "int('1_0') == 10": "type conversion error from 'string' to 'int'",
    "optional.none().value() == 1": "optional.none() dereference",
    "[1].filter(n, false).max() == 1": "max called on empty list",
    "'a'.substring(2) == ''": "index out of range: 2",
    "quantity('1.5').asInteger() == 1": "cannot convert value to integer",
    "[1, 2].transformMapEntry(i, n, {'a': n}).size() == 1": "insert failed: key a already exists",
}

CHECK_ERRORS = {
    "'a' > 3": "1:5: found no matching overload for '_>_' applied to '(string, int)'",
    "1 == 1.0": "1:3: found no matching overload for '_==_' applied to '(int, double)'",
    "'a'.contains(1)": "1:13: found no matching overload for 'contains' applied to 'string.(int)'",
    "[1].all(n, n == 'a')": "1:14: found no matching overload for '_==_' applied to '(int, string)'",
    "(true ? 1 : 'a') == 1": "1:7: found no matching overload for '_?_:_' applied to '(bool, int, string)'",
    "nobody(1)": "1:7: undeclared reference to 'nobody' (in container '')",
    "true &&\n nobody": "2:2: undeclared reference to 'nobody' (in container '')",
    "[1, 'a'].size() == 2": "1:5: expected type 'int' but found 'string'",
    "true && 1": "1:9: expected type 'bool' but found 'int'",
    "'a'.b == 1": "1:4: type 'string' does not support field selection",
    "'a'.all(c, true)": "1:1: expression of type 'string' cannot be range of a comprehension",
    "'a'.matches('(')": "1:13: invalid matches argument",
    "duration('1 day') > duration('1h')": "1:10: invalid duration argument",
    "has(a)": "1:5: invalid argument to has() macro",
    "[1].all(n + 1, true)": "1:11: argument must be a simple name",
    "if": "1:1: reserved identifier: if",
    "9223372036854775808 > 0": "1:1: invalid int literal",
    "'a'.size() >": "1:13: Syntax error: mismatched input '<EOF>' expecting",
}


@pytest.mark.parametrize("text", [*ONLY_DOCUMENTED, "cel.bind(a, 1, a == 1)", "jsonpatch.escapeKey('/') == '~1'"])
def test_what_kubernetes_lacks_here_is_refused_but_still_runs_if_stored(text: str) -> None:
    with pytest.raises(ExpressionError, match="undeclared reference"):
        check(text, {})
    assert evaluate(text, {}) is True


@pytest.mark.parametrize("text", TRUE)
def test_a_true_expression_has_the_type_bool_and_is_true(text: str) -> None:
    assert check(text, {}).type == BOOL
    assert evaluate(text, {}) is True


@pytest.mark.parametrize("text", ["dyn('a') < 1", "dyn(1) && true", "[dyn(1), dyn('a')].sum()"])
def test_arguments_of_wrong_types_raise_an_error_of_their_own(text: str) -> None:
    with pytest.raises(NoOverload, match="no such overload"):
        evaluate(text, {})


@pytest.mark.parametrize(("text", "message"), EVALUATION_ERRORS.items())
def test_an_evaluation_error_reports_its_cause(text: str, message: str) -> None:
    check(text, {})
    with pytest.raises(ExpressionError) as caught:
        evaluate(text, {})
    assert str(caught.value) == message


@pytest.mark.parametrize(("text", "message"), CHECK_ERRORS.items())
def test_the_checker_reports_the_position_of_an_error(text: str, message: str) -> None:
    with pytest.raises(ExpressionError) as caught:
        check(text, {})
    assert str(caught.value).startswith(f"ERROR: <input>:{message}")


def repeat_step(start: str, step: str, times: int) -> str:
    """An expression that applies ``step`` to ``x`` repeatedly."""
    return f"[{start}]{f'.map(x, {step})' * times}"


@pytest.mark.slow
@pytest.mark.parametrize(
    "text",
    [
        "numbers.all(a, numbers.all(b, numbers.all(c, true)))",
        "numbers.all(a, numbers.all(b, numbers.all(c, true))) || true",
        "numbers.all(a, numbers.all(b, cidr('10.0.0.0/8').containsIP('10.0.0.1')))",
        "lists.range(9223372036854775807)",
        "text.replace('', text)",
        "numbers.map(n, text).join(text)",
        "text.matches('(.*a){1000}b')",
        "text.findAll('.*b|a')",
        "numbers.map(n, text).sort()",
        repeat_step("text", "x + x", 40),
        repeat_step("numbers", "x + x", 40),
        f"{repeat_step('1', '[x, x]', 60)}.flatten(99)",
        f"{repeat_step('1', '[x, x]', 60)}.distinct()",
        f"'%s'.format({repeat_step('1', '[x, x]', 60)})",
        f"{repeat_step('1', '[x, x]', 60)}.all(x, x == x)",
    ],
    ids=lambda text: text[-60:],
)
def test_an_expensive_expression_is_stopped(text: str) -> None:
    with pytest.raises(CostLimitExceeded):
        evaluate(text, {"numbers": [*range(1000)], "text": "a" * 1_000_000})


def test_expressions_share_a_budget() -> None:
    budget = Budget()
    variables = {"text": "a" * 4_000_000}
    for _ in range(24):
        evaluate("text.contains('b')", variables, budget)
    with pytest.raises(CostLimitExceeded, match="running out of cost budget"):
        evaluate("text.contains('b')", variables, budget)


@pytest.mark.parametrize(
    "text",
    [
        "(" * 5000 + "1" + ")" * 5000,
        "1" + " + 1" * 5000,
        "'a'" + " " * 100_000,
        " == ".join([repeat_step("1", "{x: x}", 60)] * 2),
    ],
    ids=["brackets", "operators", "length", "types"],
)
def test_an_oversized_expression_is_rejected(text: str) -> None:
    with pytest.raises(ExpressionError, match="limit"):
        check(text, {})


_ATOMS = r"""
0 -1 9223372036854775807 2u 0.5 (0.0/0.0) 1e308 '' 'a' '%s%d' '1.2.3' '::1' b'\xff' true null [] {} int x
optional.none() duration('1s') timestamp(0) quantity('1') ip('::1') cidr('::/0') url('/a') semver('1.0.0')
"""
ATOMS = _ATOMS.split()
FORMS = [
    *(f"$ {sign} $" for sign in ("+", "-", "*", "/", "%", "<", "==", "in", "||")),
    *("$[$]", "$[?$]", "$.a", "$.?a", "[$, $]", "{$: $}", "[?$]", "-$", "$ ? $ : $"),
    *(f"$.{macro}(x, $)" for macro in ("all", "map", "filter", "sortBy", "optMap", "optFlatMap")),
    *(f"$.{macro}(i, x, $)" for macro in ("transformMap", "transformMapEntry")),
    *{
        f"{'$.' * overload.is_method}{name}({', '.join('$' * (len(overload.params) - overload.is_method))})": 0
        for name, overloads in OVERLOADS.items()
        for overload in overloads
        if name[0].isalpha()
    },
]


def random_expression(rng: random.Random, depth: int) -> str:
    if not depth or rng.random() < 0.4:
        return rng.choice(ATOMS)
    return re.sub(r"\$", lambda _: f"({random_expression(rng, depth - 1)})", rng.choice(FORMS))


@pytest.mark.slow
def test_random_expressions_evaluate_or_fail_cleanly() -> None:
    rng = random.Random(0)
    for text in (random_expression(rng, 2) for _ in range(5000)):
        for run in (check, evaluate):
            with contextlib.suppress(ExpressionError):
                run(text, {})


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("cel.bind(gpu, device.attributes['gpu.test'], gpu.model == 'a' && gpu.cores > 2)", ""),
        ("device.capacity['gpu.test'].memory.compareTo(quantity('1Gi')) >= 0", ""),
        ("device.attributes['gpu.test'].healthy", ""),
        ("device.model == 'a'", "undefined field 'model'"),
        ("device.driver", "must evaluate to bool or the unknown type, not string"),
        (f"{'device.capacity.all(a, ' * 4}true))))", "too complex, exceeds cost limit"),
    ],
)
def test_a_device_selector_is_checked_when_it_is_written(text: str, message: str) -> None:
    causes = validate(DeviceClass(metadata={"name": "a"}, spec={"selectors": [{"cel": {"expression": text}}]}))
    assert [message in cause.message for cause in causes] == ([True] if message else [])


def test_the_remainder_of_a_large_unsigned_integer_does_not_overflow():
    assert evaluate("18446744073709551615u % 1u", {}) == 0
    with pytest.raises(ExpressionError, match="integer overflow"):
        evaluate("-9223372036854775808 % -1", {})
