"""Boolean flags refuse unknown words, so that a typo cannot turn off authentication."""

import pytest

from knarr.raftstore.__main__ import from_environment, parser


@pytest.mark.parametrize(("words", "value"), [("1 t T true True TRUE", True), ("0 f F false False FALSE", False)])
def test_the_usual_words_are_accepted(words, value):
    for word in words.split():
        assert parser().parse_args([f"--client-cert-auth={word}"]).client_cert_auth is value


@pytest.mark.parametrize("word", ["yes", "on", "ture", "no", "off"])
def test_other_words_are_refused_in_flags_and_variables(word, monkeypatch, capsys):
    monkeypatch.setenv("ETCD_STRICT_RECONFIG_CHECK", word)
    for arguments in ([f"--client-cert-auth={word}"], from_environment(parser())):
        with pytest.raises(SystemExit):
            parser().parse_args(arguments)
        assert f'invalid boolean value "{word}"' in capsys.readouterr().err
