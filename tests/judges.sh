#!/bin/sh
# Install the reference implementations and third-party clients of the tests: Debian's etcd, containerd, skopeo and so on.
# On other distributions it only reports which are missing; the tests that need them then skip with the reason.
# Each argument PROGRAM:PACKAGE adds one that only a long test needs, and --bench adds the peers of the benchmarks.
set -eu

is_for_bench=false
if [ "${1:-}" = --bench ]; then
    is_for_bench=true
    shift
fi

required="etcd:etcd-server etcdctl:etcd-client containerd:containerd runc:runc crun:crun skopeo:skopeo umoci:umoci buildah:buildah docker-registry:docker-registry
        busybox:busybox haproxy:haproxy wrk:wrk nginx:nginx-light nft:nftables iptables:iptables ip:iproute2 faketime:faketime mkfs.ext4:e2fsprogs h2load:nghttp2-client
        qemu-system-x86_64:qemu-system-x86 debootstrap:debootstrap as:binutils aarch64-linux-gnu-as:binutils-aarch64-linux-gnu
        pasta:passt slirp4netns:slirp4netns setcap:libcap2-bin setfattr:attr newuidmap:uidmap gosu:gosu ps:procps curl:curl git:git ssh-add:openssh-client
        zsh:zsh fish:fish cc:gcc openssl:openssl certutil:libnss3-tools systemd-analyze:systemd npm:npm
        bindfs:bindfs patchelf:patchelf chromium:chromium chromium-headless-shell:chromium-headless-shell
        javac:default-jdk-headless $*"
! $is_for_bench || required="$required redis-server:redis-server pg_createcluster:postgresql"
venv=$(realpath -m "$(dirname "$0")/../.venv")
# The virtual environment has an etcd of another version, which must not pass for the system's.
PATH=$(echo "$PATH:/usr/sbin" | tr : '\n' | while read -r directory; do
    [ -e "$directory/../pyvenv.cfg" ] || echo "$directory"
done | paste -sd:)

from_apt() {
    packages=""
    for pair in $required; do
        command -v "${pair%%:*}" >/dev/null 2>&1 || packages="$packages ${pair#*:}"
    done
    [ -d /usr/lib/cni ] || packages="$packages containernetworking-plugins"
    [ -e /usr/include/stdio.h ] || packages="$packages libc6-dev"
    "$venv/bin/python" -c 'import ensurepip' 2>/dev/null || packages="$packages python3-venv"
    # Newer versions of buildah need this network backend, which their package does not depend on.
    [ -e /usr/lib/podman/netavark ] || packages="$packages netavark"
    [ -n "$packages" ] || return 0

    if ! command -v apt-get >/dev/null 2>&1 || [ "$(id -u)" != 0 ]; then
        echo "tests: these programs are missing, the tests that need them will skip:$packages"
        return 0
    fi
    # The packages include services, and none of them may start here.
    guard=/usr/sbin/policy-rc.d
    if [ ! -e $guard ]; then
        trap 'rm -f $guard' EXIT
        printf '#!/bin/sh\nexit 101\n' >$guard
        chmod +x $guard
    fi
    echo "Installing the programs that the tests compare with, by apt:$packages"
    export DEBIAN_FRONTEND=noninteractive
    apt-get update -qq
    # shellcheck disable=SC2086
    apt-get install -y -qq --no-install-recommends $packages >/dev/null
}

# from_conda DIRECTORY PROGRAM:PACKAGE...: install the packages in that directory of .venv, unless it has the programs.
from_conda() {
    prefix=$venv/$1 packages="" action=create
    shift
    for pair in "$@"; do
        [ -e "$prefix/bin/${pair%%:*}" ] || packages="$packages ${pair#*:}"
    done
    [ -n "$packages" ] || return 0
    [ ! -d "$prefix/conda-meta" ] || action=install
    echo "Installing in .venv, from conda-forge:$packages"
    # shellcheck disable=SC2086
    micromamba $action --yes --quiet --no-deps --prefix "$prefix" --channel conda-forge $packages >/dev/null ||
        echo "tests: micromamba is missing or has failed, so the tests that need these programs will skip"
}

from_npm() {
    echo "Installing in .venv: npm install $*"
    npm install --silent --no-audit --no-fund "$@" >/dev/null ||
        echo "tests: npm is missing or has failed, so the tests that need these packages will skip"
}

# from_debian DIRECTORY PACKAGE:FILE...: unpack these files in that directory of .venv, unless it has them.
# The programs of Debian 14 (forky) also run on Debian 12. They are not installed, since daemons would start themselves.
from_debian() (
    directory=$venv/$1 packages="" files=""
    shift
    for pair in "$@"; do
        [ ! -e "$directory/${pair##*/}" ] || continue
        packages="$packages ${pair%%:*}"
        files="$files ${pair#*:}"
    done
    [ -n "$packages" ] || return 0
    echo "Unpacking in .venv, from Debian:$files"
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    cd "$work" && mkdir -p lists/partial "$directory" || return 1
    [ -n "$(apt-get indextargets)" ] || apt-get update -qq
    # shellcheck disable=SC2016
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | head -n 1)
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror ${release:-forky} main" >sources.list
    options="-qq -o APT::Sandbox::User=root -o Dir::Etc::SourceList=$work/sources.list -o Dir::Etc::SourceParts=-
        -o Dir::State::Lists=$work/lists -o Dir::Cache=$work -o Acquire::Languages=none"
    # shellcheck disable=SC2086
    apt-get $options update && apt-get $options download $packages || return 1
    for package in *.deb; do dpkg -x "$package" root || return 1; done
    for file in $files; do mv "root/$file" "$directory" || return 1; done
)

from_apt
# The versions are pinned, so that a new release of a judge cannot fail the tests. Debian 12 fixes those of from_apt.
kubernetes=1.34.3
# Node.js checks the .proto files: see docs/reference/grpc.md.
[ -d "$venv/node/node_modules/@grpc/proto-loader" ] ||
    from_npm --prefix "$venv/node" @grpc/grpc-js@1.14.7 @grpc/proto-loader@0.8.1
# Debian 12 has none of these.
from_conda docker docker-buildx:docker-buildx=0.34.1 docker-compose:docker-compose=5.5.1
from_conda helm3 helm:kubernetes-helm=3.19.0
from_conda tools helm:kubernetes-helm=4.2.0 kube-apiserver:kubernetes-server=$kubernetes \
    kubelet:kubernetes-node=$kubernetes kind:kubernetes-kind=0.31.0 coredns:coredns=1.8.4
from_conda dockerd runc:runc=1.4.1 runc:libseccomp=2.6.0
from_debian dockerd/bin docker.io:usr/sbin/dockerd docker.io:usr/sbin/docker-proxy \
    tini-static:usr/bin/tini-static || echo "tests: dockerd could not be unpacked, so the comparison with it will skip"
command -v docker >/dev/null 2>&1 || from_conda tools docker:docker-cli=29.5.2
"$venv/bin/python" "$(dirname "$0")/versions/downloads.py" ||
    echo "tests: a download has failed, so the tests of installations will skip"
if [ $# != 0 ]; then # only the long tests run these
    from_conda tools tilt:tilt=0.36.3 k9s:k9s=0.50.18 traefik:traefik=3.7.1
    from_conda go go:go=1.26.3
    (release=trixie && from_debian tools/bin runsc:usr/bin/runsc) # the gVisor of Debian testing panics
    from_conda kubernetes-oldest kube-apiserver:kubernetes-server=1.31.4
    [ -e "$venv/tools/bin/devcontainer" ] || from_npm --global --prefix "$venv/tools" @devcontainers/cli@0.91.0
fi
if $is_for_bench; then # a comparison of speed is fair only with recent versions
    from_conda tools tilt:tilt=0.36.3
    from_debian peers/bin etcd-server:usr/bin/etcd \
        containerd:usr/bin/containerd containerd:usr/bin/containerd-shim-runc-v2 containerd:usr/bin/ctr
    plugins=usr/libexec/docker/cli-plugins
    from_debian peers/cli-plugins docker-buildx:$plugins/docker-buildx docker-compose:$plugins/docker-compose
fi
