#!/bin/bash
# Usage: build-layer.sh ARCHIVE ARCHITECTURE OUTPUT.tar
# Writes the root file system of the container image: a few Debian 12 packages, the release archive, and the files in `root`.
# ARCHITECTURE is amd64 or arm64. The script runs no program of that architecture, and does not need to run as root.
set -euo pipefail
umask 022

if [ $# -ne 3 ]; then
  echo "Usage: $0 ARCHIVE ARCHITECTURE OUTPUT.tar" >&2
  exit 1
fi
archive=$1 architecture=$2 output=$3
here=$(dirname "$(readlink -f "$0")")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
root=$work/root

# The programs and the libraries that they load. Their other dependencies are needed only by installation scripts, which do not run.
packages=(base-files bash busybox ca-certificates coreutils libc-bin netcat-openbsd openssl procps tini
  gcc-12-base libbsd0 libc6 libcap2 libgcc-s1 libgcrypt20 libgpg-error0 liblz4-1 liblzma5 libmd0 libncursesw6 libproc2-0
  libssl3 libsystemd0 libtinfo6 libzstd1
  libcom-err2 libgssapi-krb5-2 libk5crypto3 libkeyutils1 libkrb5-3 libkrb5support0)
applets='[ awk base64 basename cat chgrp chmod chown cmp cp cut date dd df diff dirname du echo egrep env expr false fgrep find
  grep gunzip gzip head hostname id less ln ls md5sum mkdir mkfifo mktemp more mv netstat nproc nslookup od paste printf pwd
  readlink realpath rm rmdir sed seq sha256sum sleep sort stat sync tail tar tee test touch tr true uname uniq vi wc wget
  which whoami xargs yes zcat'
# These paths belong to the image's user and to group 0, so that an arbitrary user in that group can write them too.
writable=(./etc/confluent ./etc/kafka ./home/appuser ./mnt/shared ./opt/kafka ./var/lib/kafka ./var/log/{confluent,kafka})

install_debian_packages() {
  local name package members
  mkdir -p "$work/packages" "$root"/usr/{bin,lib,lib64,sbin} "$root/var/lib/dpkg"
  ln -s usr/bin usr/lib usr/lib64 usr/sbin "$root"
  # shellcheck disable=SC2016 # mmdebstrap's shell expands the hook
  PACKAGES=$work/packages mmdebstrap --quiet --variant=extract --mode=chrootless --architectures="$architecture" \
    --include="${packages[*]} usr-is-merged" --extract-hook='cp "$1"/var/cache/apt/archives/*.deb "$PACKAGES"' bookworm "$work/download"
  for name in "${packages[@]}"; do
    package=$(echo "$work/packages/$name"_*.deb)
    case $name in
      # BusyBox has no `nohup` or `printenv`. Its `timeout` leaves an orphan, which a custom entry point may never reap.
      coreutils) members=(./usr/bin/{nohup,printenv,timeout} ./usr/share/doc/coreutils/copyright) ;;
      libc-bin) members=(./usr/bin/getent ./usr/share/doc/libc-bin/copyright) ;;
      openssl) members=(./etc/ssl ./usr/bin/openssl ./usr/lib/ssl ./usr/share/doc/openssl/copyright) ;;
      tini) members=(./usr/bin/tini ./usr/share/doc/tini/copyright) ;;
      *) members=() ;;
    esac
    dpkg-deb --fsys-tarfile "$package" |
      tar --extract --keep-directory-symlink --no-same-owner --directory "$root" "${members[@]}"
    # Vulnerability scanners and the SBOM read the package database.
    {
      dpkg-deb --field "$package" Package Source Version Architecture
      printf 'Status: install ok installed\n\n'
    } >>"$root/var/lib/dpkg/status"
  done
  rm -rf "$root"/usr/share/{bug,info,lintian,locale,man,menu} "$root"/usr/lib/*/gconv
  find "$root/usr/share/doc" -type f ! -name copyright -delete
}

configure_system() {
  local applet names
  read -r -d '' -a names <<<"$applets" || true
  for applet in "${names[@]}"; do
    ln -s busybox "$root/usr/bin/$applet"
  done
  # Unlike dash and BusyBox, bash passes on variables with a hyphen in their name, which Testcontainers for Node.js sets.
  ln -s bash "$root/usr/bin/sh"
  ln -s nc.openbsd "$root/usr/bin/nc"
  mkdir -p "$root/etc/ssl/certs"
  find "$root/usr/share/ca-certificates" -name '*.crt' -print0 | LC_ALL=C sort -z | xargs -0 awk 1 \
    >"$root/etc/ssl/certs/ca-certificates.crt"
  rm -r "$root/usr/share/ca-certificates" "$root/usr/sbin/update-ca-certificates"
  chmod 1777 "$root/tmp" "$root/var/tmp"
}

install_klamm() {
  local script name
  mkdir -p "$root/opt/kafka"
  tar --extract --no-same-owner --strip-components=1 --file "$archive" --directory "$root/opt/kafka"
  rm -r "$root"/opt/kafka/{completions,docs,examples}
  ln -s ../../opt/kafka/bin/klamm "$root/usr/bin/klamm"
  # Confluent's image has the tools in /usr/bin, without the suffix.
  for script in "$root"/opt/kafka/bin/{kafka,zookeeper}-*.sh; do
    name=$(basename "$script" .sh)
    ln -s "../../opt/kafka/bin/$name.sh" "$root/usr/bin/$name"
  done
  cp -r "$here/root/." "$root"
  ln -s cub "$root/usr/bin/dub"
  ln -s cub "$root/usr/bin/ub"
  # Entry points for Kafka 3.x format these files without --standalone, so their quorum is static.
  mkdir "$root/opt/kafka/config/kraft"
  for name in broker controller server; do
    sed -e '/^#/d' -e 's/^controller.quorum.bootstrap.servers=/controller.quorum.voters=1@/' \
      "$root/opt/kafka/config/$name.properties" >"$root/opt/kafka/config/kraft/$name.properties"
  done
  ln -s ../../opt/kafka/config/kraft "$root/etc/kafka/kraft"
  (
    cd "$root"
    mkdir -p "${writable[@]}" etc/kafka/secrets mnt/shared/config opt/kafka/logs var/lib/kafka/data
    chmod -R g+w "${writable[@]}"
    # The working directory is that of Confluent's image. Commands for apache/kafka use paths that are relative to the root.
    ln -s ../../{etc,mnt,opt,usr,var} home/appuser
  )
}

install_debian_packages
configure_system
install_klamm
options=(--directory "$root" --sort=name --numeric-owner --group=0 --mtime="@${SOURCE_DATE_EPOCH:-$(date +%s)}")
tar --create --file "$output" "${options[@]}" --owner=0 --anchored "${writable[@]/#/--exclude=}" .
tar --append --file "$output" "${options[@]}" --owner=1000 "${writable[@]}"
