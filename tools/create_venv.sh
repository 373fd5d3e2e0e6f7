#!/bin/sh
# create_venv.sh PYTHON DIRECTORY: create a virtual environment with pip, and install nothing outside it.
set -eu
venv=$2
# Use the interpreter's real path. A link to it may be in a home directory, which the users of the tests cannot enter.
python=$("$1" -c 'import os, sys; print(os.path.realpath(sys.executable))')

if "$python" -c 'import ensurepip' 2>/dev/null; then
    exec "$python" -m venv "$venv"
fi

# Debian and Ubuntu ship ensurepip in a separate package. If it is missing, install pip from python3-pip-whl instead.
# apt can download that package without root if it is given a private directory for its package lists.
fail() {
    echo "$python cannot install pip: install python3-venv (Debian, Ubuntu) or the full python3 package, and run make again" >&2
    exit 1
}
command -v apt-get >/dev/null || fail
"$python" -m venv --without-pip "$venv" || fail
venv=$(realpath "$venv")
mkdir -p "$venv/apt/partial"
trap 'rm -rf "$venv/apt"' EXIT
cd "$venv/apt"
private_apt() {
    apt-get -qq -o Dir::State::Lists="$PWD" -o Dir::Cache="$PWD" -o APT::Sandbox::User="$(id -un)" "$@"
}
private_apt update || true # an unrelated source may be broken
private_apt download python3-pip-whl || fail
dpkg-deb --extract python3-pip-whl_*.deb .
wheel=$(echo "$PWD"/usr/share/python-wheels/pip-*.whl)
"$venv/bin/python" "$wheel/pip" install --quiet --no-index "$wheel"
