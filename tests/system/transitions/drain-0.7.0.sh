set -eu
admin=$1 limit=$2

# Waits until this gauge of the clients is 0, and so are the filter's. A payment can outlive its connection.
wait_for() {
  for _ in $(seq "$limit"); do
    stats=$(curl -fsS "$admin/stats") || exit
    echo "$stats" | grep -vE '^http.(admin[.]|idempotency_)' |
      grep -qE "(^http.*$1|idempotency.(in_flight|outbox)): [1-9]" || return 0
    sleep 1
  done
  return 1
}

# Close each connection after its response, and then the port.
curl -fsS -X POST "$admin/drain_listeners?inboundonly&graceful"
curl -fsS -X POST "$admin/drain_listeners?inboundonly"
sleep 1
curl -fsS "$admin/stats" | grep 'listener_stopped: [1-9]' >/dev/null || { echo 'no listener is INBOUND'; exit 1; }
wait_for downstream_cx_active || wait_for downstream_rq_active || { echo 'requests still run'; exit 1; }
echo drained
