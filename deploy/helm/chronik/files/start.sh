# Starts the node of a pod. Its id and its outside address follow from the number at the end of the pod's name.
set -eu
export CHRONIK_NODE_ID="${POD_NAME##*-}"
case "$POD_IPS" in *:*)
    # These addresses accept IPv4, too. Those that the values name stay.
    grep -q '^kafka_host ' /etc/chronik/chronik.toml || export CHRONIK_KAFKA_HOST="${CHRONIK_KAFKA_HOST:-::}"
    grep -q '^admin_host ' /etc/chronik/chronik.toml || export CHRONIK_ADMIN_HOST="${CHRONIK_ADMIN_HOST:-::}"
    grep -q '^cluster.node_addr ' /etc/chronik/chronik.toml || export CHRONIK_NODE_ADDR="${CHRONIK_NODE_ADDR:-[::]:9093}"
esac
if [ -n "${EXTERNAL_TYPE:-}" ]; then
    host=$(sed -n "$((CHRONIK_NODE_ID + 1))p" /etc/chronik/external-hosts)
    port=9094
    if [ "$EXTERNAL_TYPE" = NodePort ]; then
        host="${host:-$HOST_IP}" port=$((FIRST_NODE_PORT + CHRONIK_NODE_ID))
    fi
    case "$host" in *:*) host="[$host]" ;; esac
    export KAFKA_ADVERTISED_LISTENERS="$KAFKA_ADVERTISED_LISTENERS,EXTERNAL://${host:?external.hosts has no name for this pod}:$port"
fi
if [ -n "${MACHINE_NAME:-}" ]; then
    ZONE=$(python /etc/chronik/zone.py)
fi
if [ -n "${ZONE:-}" ]; then
    export KAFKA_BROKER_RACK="$ZONE"
elif [ -n "${ZONE+set}" ]; then
    echo "no label topology.kubernetes.io/zone was found, so this node has no rack; see rack.from in the chart's values" >&2
fi
# The volume of a removed node serves a new pod of that number. /tmp lasts as long as the pod, so a node that was removed while it served does not return.
# One that was down learns of its removal only at its next start, and joins at the start after that.
if [ -e /var/lib/chronik/data/removed.txt ] && [ ! -e /tmp/pod-has-served ]; then
    aside=$(mktemp -d /var/lib/chronik/removed-XXXXXX)
    mv /var/lib/chronik/data* "$aside"
    echo "this node was removed from the cluster, so it joins again without data; its old files in $aside can be deleted" >&2
fi
(
    until curl --silent --fail --noproxy '*' --output /dev/null "http://127.0.0.1:${CHRONIK_ADMIN_PORT:-8080}/health/ready?exclude=disk_full"; do
        sleep 1
    done
    while [ -e /var/lib/chronik/leaving ] && ! python /etc/chronik/leaving.py; do
        sleep 5
    done
    touch /tmp/pod-has-served
) &
exec chronik-server start --config /etc/chronik/chronik.toml ${RESTORE_FROM:+--restore-from "$RESTORE_FROM"} ${RESTORE_AT:+--restore-at "$RESTORE_AT"} ${TAKE_OVER:+--take-over} ${ALLOW_PARTIAL:+--allow-partial}
