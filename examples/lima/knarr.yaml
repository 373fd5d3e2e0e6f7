# A Lima virtual machine that runs knarr without root. docs/start/macos.md explains how to use it.
# In a clone of knarr's repository, create the machine with:
#
#   limactl start --yes --param source="$PWD" examples/lima/knarr.yaml

minimumLimaVersion: 2.2.0

base:
- template:_images/debian-13

param:
  # The absolute path of the clone or the wheel to install. It must be in a shared directory.
  source: ""

# The guest's user has another home directory, on the guest's own disk, and knarr keeps its state there.
mounts:
- location: "~"
  writable: true

containerd:
  system: false
  user: false

# Lima runs these steps at every boot. Only the first boot needs the network.
provision:
- mode: data
  path: /usr/local/bin/knarr-install
  permissions: "755"
  content: |
    #!/bin/bash
    # Install or upgrade knarr for the current user, from a clone or a wheel.
    set -euo pipefail
    source=${1:-}
    venv=$HOME/knarr-venv

    if [[ -f $source/pyproject.toml && -d $source/knarr ]]; then
      # pip writes to the directory that it builds. The clone belongs to the host, so build a copy instead.
      copy=$(mktemp -d)
      trap 'rm -rf "$copy"' EXIT
      tar -C "$source" -cf - --exclude='./.*' --exclude=./build --exclude=__pycache__ --exclude-tag-all=pyvenv.cfg . |
        tar -C "$copy" -xf -
      ln -s "$(realpath "$source")/.git" "$copy/.git"  # the version number contains the commit
      package=$copy
    elif [[ -f $source && ${source##*/} == knarr-*.whl ]]; then
      package=$(realpath "$source")
    else
      echo "error: '$source' is neither a clone of knarr nor its wheel, or the virtual machine cannot see it." >&2
      echo "Pass a path in a shared directory to knarr-install, or an absolute one to --param source=PATH." >&2
      exit 1
    fi

    if [[ ! -e $venv/installed || ! -e $venv/bin/python3.15 ]]; then
      # Debian 13 has an older Python, so let uv download one.
      if ! python=$(command -v python3.15); then
        python3 -m venv --clear "$HOME/uv-venv"
        "$HOME/uv-venv/bin/pip" install --disable-pip-version-check uv
        "$HOME/uv-venv/bin/uv" python install 3.15
        python=$("$HOME/uv-venv/bin/uv" python find 3.15)
      fi
      "$python" -m venv --clear "$venv"
    fi
    # Without the flag, pip would skip a wheel that has the same version number as the installed one.
    "$venv/bin/pip" install --disable-pip-version-check --force-reinstall "$package"
    touch "$venv/installed"

- mode: system
  script: |
    #!/bin/bash
    set -euo pipefail
    has_packages() {
      command -v newuidmap && command -v git && python3 -c 'import ensurepip' &&
        test -e /usr/lib/systemd/user/dbus.socket
    }
    if ! has_packages >/dev/null 2>&1; then
      export DEBIAN_FRONTEND=noninteractive
      apt-get update
      apt-get install -y --no-install-recommends -o DPkg::Lock::Timeout=300 uidmap git python3-venv dbus-user-session
    fi
    ln -sfn "{{.Home}}/knarr-venv/bin/ctl" /usr/local/bin/ctl

- mode: user
  script: |
    #!/bin/bash
    set -euo pipefail
    [[ -e $HOME/knarr-venv/installed ]] || knarr-install "${PARAM_source:-}"

    # knarr gets its cgroups through D-Bus, which may have been installed after the user's systemd started.
    systemctl --user daemon-reload
    systemctl --user start dbus.service

    # With this socket, docker on the host also works after 'ctl down'.
    ctl container socket
    # 'ctl up --boot' is not used, because its unit could start containers before Lima has mounted their directories.
    if [[ -e ~/.local/share/knarr/up.json ]]; then
      ctl up
    else
      # The registry would occupy the Mac's port 5000, and Lima may miss it when a container takes that port over.
      ctl up --registry-port 0
    fi

    # The file is gone after a shutdown. So if a step above fails, Lima cannot copy it, and reports an error.
    umask 077
    ctl config view --config ~/.local/share/knarr/kubeconfig --raw --flatten >"$XDG_RUNTIME_DIR/kubeconfig.new"
    mv "$XDG_RUNTIME_DIR/kubeconfig.new" "$XDG_RUNTIME_DIR/kubeconfig"

# TCP and UDP ports need no rule, because Lima forwards them to the host's 127.0.0.1 by default.
portForwards:
- guestSocket: "/run/user/{{.UID}}/docker.sock"
  hostSocket: "{{.Dir}}/sock/docker.sock"

copyToHost:
- guest: "/run/user/{{.UID}}/kubeconfig"
  host: "{{.Dir}}/copied-from-guest/kubeconfig"

message: |
  knarr is running. To develop a project, run this in its directory:

    limactl shell {{.Name}} ctl dev

  To use the cluster with this computer's kubectl and docker, run:

    export KUBECONFIG="{{.Dir}}/copied-from-guest/kubeconfig"
    export DOCKER_HOST="unix://{{.Dir}}/sock/docker.sock"
