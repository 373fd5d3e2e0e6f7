"""Which programs see the recorded owners. The options are those of the programs' manual pages."""

import pytest

from knarr.cri_runtime.id_emulation.programs import Program


@pytest.mark.parametrize(
    "command",
    [
        *("cp -a a b", "/bin/cp -Rp a b", "cp --preserve=ownership a b", "cp a b --archive", "busybox cp -dpR a b"),
        *("tar czf a.tgz a", "tar -C / -cf - a", "tar --create a", "sed -Ei s/a/b/ a", "sed --in-place=.old s/a/b/ a"),
        *("ls -la", "find . ! -user redis", "mv a b", "useradd app", "/usr/bin/qemu-aarch64 /bin/chown app a"),
    ],
)
def test_a_program_that_uses_owners_sees_them(command):
    assert "stat" in Program(command.split()).traced


@pytest.mark.parametrize(
    "command",
    [
        *("cp -r --reflink=auto a b", "tar xzf source.tgz", "tar -x -C /usr --strip-components=1", "sed -n s/i/j/p a"),
        *("ls -a --color=never", "find . -name cache", "python3 -m pip install a", "sh -c mv", "busybox", ""),
    ],
)
def test_other_programs_are_not_slowed_down(command):
    assert "stat" not in Program(command.split()).traced


def test_perl_sees_owners_only_in_a_build():
    assert Program(["perl"], is_build=True).traced == {"stat"}
    assert not Program(["perl"]).traced


def test_an_applet_with_unknown_arguments_sees_owners():
    assert "stat" in Program(["cp"], knows_arguments=False).traced
