#!/bin/sh
# Makes the directories and commands that compose files expect of the images of Apache, Bitnami and Confluent. Tests give another root.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
cd "${1:-/}"

# A container may run with any user id, and a new volume gets the mode of its directory.
install -d -m 1777 var/lib/chronik var/lib/chronik/data var/lib/kafka var/lib/kafka/data bitnami bitnami/kafka bitnami/kafka/data
# Start commands write files here, and edit Confluent's scripts.
install -d -m 777 etc/kafka etc/kafka/secrets etc/confluent/docker opt/kafka/config opt/bitnami/kafka/config mnt/shared/config
install -d usr/bin opt/kafka/bin opt/bitnami/kafka/bin opt/bitnami/scripts/kafka etc/kafka/docker

# Those without a stand-in say what to use instead.
for name in topics configs acls console-producer console-consumer consumer-groups broker-api-versions cluster metadata-quorum storage server-start \
    delete-records features get-offsets leader-election log-dirs producer-perf-test consumer-perf-test reassign-partitions run-class; do
    for place in "usr/bin/kafka-$name" "opt/kafka/bin/kafka-$name.sh" "opt/bitnami/kafka/bin/kafka-$name.sh"; do
        ln -s "$here/stand-in" "$place"
    done
done
ln -s "$here/stand-in" usr/bin/cub
ln -s "$here/stand-in" usr/bin/ub
for place in entrypoint.sh __cacert_entrypoint.sh opt/bitnami/scripts/kafka/entrypoint.sh; do
    ln -s "$here/entrypoint" "$place"
done

script() {
    printf '#!/bin/sh\n%s\n' "$2" > "$1"
    chmod "$3" "$1"
}
for place in etc/kafka/docker/run run.sh opt/bitnami/scripts/kafka/run.sh etc/confluent/docker/launch; do
    script "$place" "exec $here/entrypoint start" 755
done
script opt/bitnami/scripts/kafka/setup.sh "" 755
for name in bash-config configure ensure; do
    script "etc/confluent/docker/$name" "" 777
done
script etc/confluent/docker/run 'cd "$(dirname "$0")" && ./configure && ./ensure && cd "$OLDPWD" && exec "$(dirname "$0")/launch"' 777
