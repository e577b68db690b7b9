#!/bin/bash
# Usage: run.sh [PYTEST_ARGUMENTS]
# `cargo xtask release-check --packages` installs the tools, sets the KLAMM_* variables and runs this script as root.
#
# The script first downloads what the tests need. The tests then run in their own network, mount and process namespaces, so
# they reach no other host, use no port of this machine, and leave no process running. Podman's state is in KLAMM_TEST_HOME.
set -euo pipefail

here=$(dirname "$(readlink -f "$0")")
home=$KLAMM_TEST_HOME
export CONTAINERS_CONF=$home/containers.conf CONTAINERS_STORAGE_CONF=$home/storage.conf PYTHONDONTWRITEBYTECODE=1

configure_podman() {
  mkdir -p "$home/networks"
  cat >"$CONTAINERS_STORAGE_CONF" <<END
[storage]
driver = "overlay"
graphroot = "$home/storage"
runroot = "/run/containers/storage"
END
  cat >"$CONTAINERS_CONF" <<END
[containers]
log_driver = "k8s-file"
default_ulimits = ["nofile=$(ulimit -Hn):$(ulimit -Hn)", "nproc=4096:4096"]
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
[network]
network_backend = "netavark"
network_config_dir = "$home/networks"
END
}

# A Debian system with a real client, but without Rust, a compiler or the checkout. Its label identifies this function and the
# interpreter, so that a change to either replaces the image.
create_clean_root() {
  local stamp
  stamp=$({ declare -f create_clean_root && "$KLAMM_PYTHON/bin/python3" --version; } | sha256sum | cut -d ' ' -f 1)
  [ "$(podman image inspect --format '{{.Labels.stamp}}' localhost/clean-debian 2>/dev/null)" != "$stamp" ] || return 0
  mmdebstrap --quiet --variant=apt --include=adduser,kcat,procps,sudo,systemd-sysv \
    --customize-hook="cp --archive '$KLAMM_PYTHON' \$1/opt/python" \
    --customize-hook="ln --symbolic /opt/python/bin/python3 \$1/usr/local/bin/python3" \
    --customize-hook="chroot \$1 useradd --create-home --shell /bin/bash tester" \
    --customize-hook="echo 'tester ALL=(ALL) NOPASSWD: ALL' >\$1/etc/sudoers.d/tester" bookworm - |
    podman import --quiet --change "LABEL stamp=$stamp" \
      --change 'ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin' - localhost/clean-debian
}

install_clients() {
  local stamp
  stamp=$(cat "$here"/clients/* "$here/../../examples/python/requirements.txt" | sha256sum)
  [ "$(cat "$home/clients/installed" 2>/dev/null)" != "$stamp" ] || return 0
  rm -rf "$home/clients"
  cp -r "$here/clients" "$home/clients"
  (
    cd "$home/clients"
    pip download --quiet --only-binary :all: --python-version 3.15 --dest wheels \
      --requirement "$here/../../examples/python/requirements.txt"
    npm install --silent --ignore-scripts --no-audit --no-fund
    mvn --quiet --batch-mode dependency:copy-dependencies -DoutputDirectory=jars
    javac -Xlint:all,-path,-classfile -Werror -proc:none -cp 'jars/*' -d classes StartKafka.java
    echo "$stamp" >installed
  )
}

build_dockerfile() {
  [[ -d $KLAMM_PACKAGES/image && -f $KLAMM_PACKAGES/klamm-$KLAMM_VERSION-linux-$(uname -m).tar.gz ]] || return 0
  podman build --quiet --layers --network host --pull=never --build-arg BUILDER=localhost/clean-debian \
    --file "$KLAMM_PACKAGES/image/Dockerfile" --tag localhost/klamm-from-dockerfile "$KLAMM_PACKAGES"
  podman image prune --force --filter until=24h >/dev/null
}

case ${KLAMM_TEST_STAGE:-} in
  '')
    configure_podman
    KLAMM_TEST_STAGE=download unshare --mount "$0"
    KLAMM_TEST_STAGE="test" exec unshare --net --mount --pid --fork --kill-child --mount-proc "$0" "$@"
    ;;
  download)
    # Hide the machine's own container state, but keep the resolver configuration, which may be in /run.
    mkdir -p /run/containers /run/libpod
    mount -t tmpfs tmpfs /run/containers
    mount -t tmpfs tmpfs /run/libpod
    create_clean_root
    install_clients
    build_dockerfile
    ;;
  test)
    mount -t tmpfs tmpfs /run
    ip link set lo up
    # This shell stays the first process of the namespace, and reaps the orphaned ones.
    pytest -p no:cacheprovider --rootdir "$here" --ignore "$here/test_projects.py" -ra "$@" "$here"
    exit
    ;;
esac
