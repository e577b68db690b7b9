#!/usr/bin/env bash
# Delays the shutdown while it would take a partition below min.insync.replicas or cost the quorum its majority. Kubernetes
# cannot cancel a deletion, so the node stops anyway when the time is up.
# shellcheck source-path=SCRIPTDIR
source "$(dirname "$0")/common.sh"

is_dns_working() {
  getent hosts "kubernetes.default.svc.${CHART_DOMAIN#*.*.svc.}."
} >/dev/null

# Succeeds if the release's Service has been deleted. getent reports a failure of DNS as a missing name, so each lookup
# follows one that must succeed. The second round covers a failure that begins between them.
is_uninstalled() {
  [ -v CHART_SERVICE ] || return 1
  for _ in 1 2; do
    is_dns_working && ! getent hosts "$CHART_SERVICE." || return 1
  done
} >/dev/null

while [ "$SECONDS" -lt "$CHART_SAFE_TO_STOP_SECONDS" ]; do
  # Waiting helps neither a node that has no data nor a cluster that has lost its quorum.
  if ! is_formatted || [ -e "$MOUNTS/state/recovery" ]; then exit 0; fi
  code=0
  if is_dns_working; then
    admin status --safe-to-stop "$(node_id)" --accept-downtime >"$RUNTIME/safe-to-stop" 2>&1 || code=$?
    # Exit code 2 is a reason to wait. Exit code 1 means that no broker responds or that this node is not a member,
    # unless DNS has failed during the command.
    case $code in
      0) exit 0 ;;
      2) if is_uninstalled; then exit 0; fi ;;
      *) if is_dns_working; then exit 0; fi ;;
    esac
  else
    echo "The cluster's DNS does not respond." >"$RUNTIME/safe-to-stop"
  fi
  sleep 2
done
fail "Stopping although the node is not safe to stop: $(<"$RUNTIME/safe-to-stop")"
