#!/usr/bin/env bash
# Delays the shutdown while it would take a partition below min.insync.replicas or cost the quorum its majority. Only evidence
# ends the wait, never an error. Kubernetes cannot cancel a deletion, so the node stops anyway when the time is up.
# shellcheck source-path=SCRIPTDIR
source "$(dirname "$0")/common.sh"

# Succeeds if the release's Service has been deleted. Unlike getent, bash distinguishes a missing name from a failure of DNS.
is_uninstalled() {
  # shellcheck disable=SC2016 # the inner shell expands the argument
  [[ $(LC_ALL=C timeout 3 bash -c ': <>"/dev/tcp/$0./9092"' "$CHART_SERVICE" 2>&1) == *'Name or service not known'* ]]
}

while [ "$SECONDS" -lt "$CHART_SAFE_TO_STOP_SECONDS" ]; do
  # Waiting helps neither a node that has no data nor a cluster that has lost its quorum.
  if ! is_formatted || [ -e "$MOUNTS/state/recovery" ] || is_uninstalled; then exit 0; fi
  if admin status --safe-to-stop "$(node_id)" --accept-downtime >"$RUNTIME/safe-to-stop" 2>&1; then exit 0; fi
  if grep -q 'is neither a registered broker nor a member' "$RUNTIME/safe-to-stop"; then exit 0; fi
  sleep 2
done
fail "Stopping although the node is not safe to stop: $(<"$RUNTIME/safe-to-stop")"
