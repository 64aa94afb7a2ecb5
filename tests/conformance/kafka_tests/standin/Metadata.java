package standin;

import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.message.MetadataResponseData.MetadataResponsePartition;
import org.apache.kafka.common.network.ListenerName;
import org.apache.kafka.metadata.LeaderAndIsr;
import org.apache.kafka.metadata.LeaderRecoveryState;

/** The methods of Kafka's metadata cache that a node's answer to a Metadata request can serve. */
public record Metadata(Node node) {
    /** Tests wait for this after they create a topic. Kafka's new partitions have a leader and a full ISR at once, so it waits for those. */
    public Optional<Integer> numPartitions(String name) {
        boolean areAllRunning = Cluster.running().size() == Cluster.nodes.size();
        return node.topic(name).map(topic -> {
            boolean isStarting = areAllRunning && !topic.partitions().stream().allMatch(Metadata::isSettled);
            return isStarting ? -1 : topic.partitions().size();
        });
    }

    public Optional<LeaderAndIsr> getLeaderAndIsr(String name, int index) {
        return partition(name, index).map(one -> new LeaderAndIsr(one.leaderId(), one.leaderEpoch(), one.isrNodes(), LeaderRecoveryState.RECOVERED, 0));
    }

    public Optional<org.apache.kafka.common.Node> getPartitionLeaderEndpoint(String name, int index, ListenerName listener) {
        return partition(name, index).map(one -> getAliveBrokerNode(one.leaderId(), listener).orElse(org.apache.kafka.common.Node.noNode()));
    }

    public boolean contains(String name) {
        return node.topic(name).isPresent();
    }

    public boolean contains(TopicPartition wanted) {
        return partition(wanted.topic(), wanted.partition()).isPresent();
    }

    public Uuid getTopicId(String name) {
        return node.topic(name).map(topic -> topic.topicId()).orElse(Uuid.ZERO_UUID);
    }

    public Map<String, Uuid> topicNamesToIds() {
        var ids = new HashMap<String, Uuid>();
        node.metadata(null).orElseThrow().data().topics().forEach(topic -> ids.put(topic.name(), topic.topicId()));
        return ids;
    }

    public List<org.apache.kafka.common.Node> getAliveBrokerNodes(ListenerName listener) {
        var brokers = node.metadata(List.of()).map(answer -> answer.brokers()).orElse(List.of());
        return brokers.stream().map(one -> new org.apache.kafka.common.Node(one.id(), one.host(), Cluster.broker(one.id()).boundPort(listener), one.rack())).toList();
    }

    public Optional<org.apache.kafka.common.Node> getAliveBrokerNode(int id, ListenerName listener) {
        return getAliveBrokerNodes(listener).stream().filter(broker -> broker.id() == id).findAny();
    }

    public boolean hasAliveBroker(int id) {
        return node.metadata(List.of()).filter(answer -> answer.brokersById().containsKey(id)).isPresent();
    }

    private static boolean isSettled(MetadataResponsePartition partition) {
        return partition.leaderId() >= 0 && partition.isrNodes().containsAll(partition.replicaNodes());
    }

    private Optional<MetadataResponsePartition> partition(String name, int index) {
        return node.topic(name).flatMap(topic -> topic.partitions().stream().filter(one -> one.partitionIndex() == index).findAny());
    }
}
