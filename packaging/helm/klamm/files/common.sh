# shellcheck shell=bash
# Functions for the chart's other scripts. The CHART_* variables come from the pod's specification.
set -euo pipefail
shopt -s nullglob inherit_errexit

readonly MOUNTS=/mnt/klamm RUNTIME=/tmp/klamm META_PROPERTIES=/var/lib/kafka/data/log/meta.properties
readonly PLAIN_MODULE='org.apache.kafka.common.security.plain.PlainLoginModule required'

fail() {
  echo "$1" >&2
  exit 1
}

ordinal() {
  echo "${CHART_POD_NAME##*-}"
}

node_id() {
  echo $((CHART_FIRST_ID + $(ordinal)))
}

is_controller() {
  [ "$CHART_POOL" = controller ] || [ "$(ordinal)" -lt "$CHART_COMBINED_COUNT" ]
}

is_formatted() {
  [ -f "$META_PROPERTIES" ]
}

# http_get HOST PATH
# Prints the response of a node's monitoring port, including the status line.
http_get() {
  # shellcheck disable=SC2016 # the inner shell expands the arguments
  timeout 10 bash -c 'exec 3<>"/dev/tcp/$0/9404" && printf "GET %s HTTP/1.0\r\n\r\n" "$1" >&3 && exec cat <&3' "$1" "$2"
}

# Runs one of Klamm's tools against the inter-broker listener, with the identity of the nodes.
admin() {
  local properties=$RUNTIME/admin.properties
  # A Job has no copy of its own.
  [ -f "$properties" ] || properties=$MOUNTS/chart/admin.properties
  local connection=(--bootstrap-server "$CHART_BROKERS" --command-config "$properties")
  case ${1:-} in
    # These tools take the connection's options before their subcommand.
    features | metadata-quorum | transactions) klamm "$1" "${connection[@]}" "${@:2}" ;;
    *) klamm "$@" "${connection[@]}" ;;
  esac
}

# Writes a file atomically, and only if its content changes.
write_secret() {
  if [ ! -f "$RUNTIME/$1" ] || [ "$(<"$RUNTIME/$1")" != "$2" ]; then
    (umask 077 && printf '%s\n' "$2" >"$RUNTIME/$1.$$")
    mv -f "$RUNTIME/$1.$$" "$RUNTIME/$1"
  fi
}

# Joins each key with its certificate, because a PEM key store is one file. The node reloads a file that has changed.
write_key_stores() {
  local name key certificate
  for name in tls external-tls; do
    [ -d "$MOUNTS/$name" ] || continue
    key=$(<"$MOUNTS/$name/tls.key")
    certificate=$(<"$MOUNTS/$name/tls.crt")
    write_secret "$name.pem" "$key"$'\n'"$certificate"
  done
}

# Prints the password in a file of a Secret, without a byte-order mark or a final line break, and with backslashes escaped.
escaped_password() {
  local password
  password=$(<"$1")
  password=${password#$'\xef\xbb\xbf'}
  password=${password%$'\r'}
  [[ -n $password && $password != *[$'\r\n']* ]] || fail "The password of ${1##*/} must be one line that is not empty."
  printf '%s' "${password//\\/\\\\}"
}

jaas_password() {
  local password
  password=$(escaped_password "$1")
  printf '"%s"' "${password//\"/\\\"}"
}

# Prints the JAAS options that define the users of a mounted Secret.
jaas_users() {
  local file password
  for file in "$MOUNTS/$1"/*; do
    password=$(jaas_password "$file")
    printf ' "user_%s"=%s' "${file##*/}" "$password"
  done
}

# Writes the files that admin.properties refers to.
write_credentials() {
  mkdir -p "$RUNTIME"
  write_key_stores
  [ -n "${CHART_NODE_USER:-}" ] || return 0
  local file password users
  [ -f "$MOUNTS/node-users/$CHART_NODE_USER" ] || fail "The Secret in sasl.nodeUsersSecretName has no key $CHART_NODE_USER."
  for file in "$MOUNTS"/node-users/*; do
    # A client with a node's user name would be a super user.
    [ ! -e "$MOUNTS/users/${file##*/}" ] || fail "The user ${file##*/} is in both Secrets. Rename the client's user."
  done
  password=$(jaas_password "$MOUNTS/node-users/$CHART_NODE_USER")
  users=$(jaas_users node-users)
  write_secret nodes.jaas "$PLAIN_MODULE username=\"$CHART_NODE_USER\" password=$password$users;"
}
