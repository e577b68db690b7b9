#!/usr/bin/env bash
# Delays the shutdown while it would take a partition below min.insync.replicas or cost the quorum its majority. Kubernetes
# cannot cancel a deletion, so the node stops anyway when the time is up.
# shellcheck source-path=SCRIPTDIR
source "$(dirname "$0")/common.sh"

# Succeeds if no broker is both ready and staying, as after `helm uninstall`. The second lookup rules out a failure of DNS.
is_cluster_stopping() {
  [ -v CHART_READY_BROKERS ] && ! getent hosts "$CHART_READY_BROKERS." && getent hosts "kubernetes.default.svc.${CHART_DOMAIN#*.*.svc.}."
} >/dev/null

while [ "$SECONDS" -lt "$CHART_SAFE_TO_STOP_SECONDS" ]; do
  # Waiting helps neither a node that has no data nor a cluster that has lost its quorum.
  if ! is_formatted || [ -e "$MOUNTS/state/recovery" ]; then exit 0; fi
  code=0
  admin status --safe-to-stop "$(node_id)" --accept-downtime >"$RUNTIME/safe-to-stop" 2>&1 || code=$?
  # Only exit code 2 is a reason to wait. Exit code 1 means that no broker responds or that this node is not a member.
  if [ "$code" -ne 2 ] || is_cluster_stopping; then exit 0; fi
  sleep 2
done
fail "Stopping although the node is not safe to stop: $(<"$RUNTIME/safe-to-stop")"
