"""Interpolation and env files. The expected values are those of docker compose."""

import pytest

from knarr.ctl.projects.compose.interpolation import interpolate, parse_env_file

VARIABLES = {"SET": "x", "EMPTY": ""}


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("$SET-${SET}y", "x-xy"),
        ("$$SET $$$SET $1 5$ $(date)", "$SET $x $1 5$ $(date)"),
        ("${EMPTY:-a} ${EMPTY-b} ${UNSET-c} ${SET:-d}", "a  c x"),
        ("${EMPTY:+a} ${EMPTY+b} ${UNSET+c} ${SET:+d}", " b  d"),
        ("${UNSET:-${OTHER:-${SET}}}!", "x!"),
        ('${UNSET:-{"a": 1}}', '{"a": 1}'),
        ("${SET:-${UNSET:?never}} ${EMPTY?fine}", "x "),
    ],
)
def test_variables_are_replaced_as_in_a_shell(text, expected):
    assert interpolate(text, VARIABLES, pytest.fail) == expected


def test_an_unset_variable_is_blank_with_a_warning(warnings):
    assert interpolate("a${UNSET}b", VARIABLES, warnings.append) == "ab"
    assert warnings == ['The "UNSET" variable is not set. Defaulting to a blank string.']


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("${EMPTY:?set it}", "EMPTY is missing a value: set it"),
        ("${SET", "has no '}'"),
        ("${SET%.*}", "invalid interpolation"),
    ],
)
def test_a_missing_value_and_an_invalid_reference_are_errors(text, error):
    with pytest.raises(ValueError, match=error):
        interpolate(text, VARIABLES, pytest.fail)


def test_an_env_file_has_quotes_comments_and_references():
    text = (
        "# a comment\n\n  export A = one two # rest\nB: $A/$SET\nHASH=a#b\nNONE=\nSET\nUNSET\n"
        "SINGLE='$A \\n it\\'s' # rest\n"
        'DOUBLE="$A\\n\\$A \\"q\\" \\d"\n'
        'LINES="1\n2"\nLAST=end'
    )
    assert parse_env_file(text, VARIABLES, pytest.fail) == {
        "A": "one two",
        "B": "one two/x",
        "HASH": "a#b",
        "NONE": "",
        "SET": "x",
        "SINGLE": "$A \\n it's",
        "DOUBLE": 'one two\n$A "q" \\d',
        "LINES": "1\n2",
        "LAST": "end",
    }


@pytest.mark.parametrize("line", ["MY PASSWORD=hunter2", 'PASSWORD="hunter2', "=hunter2", "PASSWORD=a${hunter2 }"])
def test_an_invalid_line_is_reported_by_number_without_its_value(line):
    with pytest.raises(ValueError, match=r"^line 2: ") as caught:
        parse_env_file(f"A=1\n{line}\n", {}, pytest.fail)
    assert "hunter2" not in str(caught.value)
