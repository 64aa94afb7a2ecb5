package standin;

import static java.util.stream.Collectors.joining;
import static java.util.stream.Collectors.toMap;

import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.Callable;
import kafka.server.KafkaBroker;
import kafka.server.KafkaConfig;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.config.types.Password;
import org.apache.kafka.common.message.FindCoordinatorRequestData;
import org.apache.kafka.common.requests.FindCoordinatorRequest;
import org.apache.kafka.metadata.LeaderAndIsr;
import scala.Option;

/** The nodes of the running test. Each is a broker and a controller. Patches.java directs Kafka's helpers to the public methods. */
public class Cluster {
    private static final int PORTS = 900;
    private static final int VOTERS = 3;
    private static final Set<String> OF_EMBEDDED_CLUSTER = Set.of("broker.id", "log.dir", "metadata.log.dir", "security.inter.broker.protocol");
    static final Map<Integer, Node> nodes = new TreeMap<>();
    private static int portsUsed;

    /** Makes a node for the settings of each broker id, without starting it. `protocols` has the security protocol of each listener. */
    static void plan(Map<Integer, Map<String, ?>> brokers, Map<String, String> protocols) throws Exception {
        stop();
        Path folder = Files.createTempDirectory(Path.of(System.getProperty("folder")), "cluster-");
        for (int id : brokers.keySet()) {
            var settings = new Properties();
            settings.put("offsets.topic.num.partitions", "3");
            brokers.get(id).forEach((name, value) -> settings.put(name, text(value)));
            settings.keySet().removeAll(OF_EMBEDDED_CLUSTER);
            settings.put("node.id", String.valueOf(id));
            settings.put("process.roles", "broker,controller");
            settings.put("log.dirs", folder.resolve("data-" + id).toString());
            settings.put("admin_host", "127.0.0.1");
            settings.put("admin_port", String.valueOf(freePort()));
            nodes.put(id, new Node(id, settings, new Listeners(protocols, settings), folder));
        }
        String voters = nodes.keySet().stream().map(id -> id + "@127.0.0.1:" + nodes.get(id).listeners.raftPort).collect(joining(","));
        nodes.values().forEach(node -> node.settings.put("controller.quorum.voters", voters));
    }

    private static String text(Object setting) {
        if (setting instanceof List<?> items) {
            return items.stream().map(Object::toString).collect(joining(","));
        }
        return setting instanceof Password secret ? secret.value() : setting.toString();
    }

    public static int freePort() {
        for (int tried = 0; tried < PORTS; tried++) {
            int port = Integer.getInteger("port") + portsUsed++ % PORTS;
            if (claim(port)) {
                return port;
            }
        }
        throw new IllegalStateException("no port is free; choose others with --first-port");
    }

    /** Takes a free port as tools/harness/ports.py does, so that other suites pass over it until its node has started. */
    private static boolean claim(int port) {
        try (var probe = new ServerSocket()) {
            probe.setReuseAddress(false);
            probe.bind(new InetSocketAddress(InetAddress.getLoopbackAddress(), port));
            probe.setReuseAddress(true);
            try (var client = new Socket(probe.getInetAddress(), port)) {
                probe.accept().close();
            }
            return true;
        } catch (IOException taken) {
            return false;
        }
    }

    static void start() throws Exception {
        for (Node node : nodes.values()) {
            node.launch();
        }
        for (Node node : nodes.values()) {
            node.awaitBrokers(nodes.size());
        }
    }

    static List<Node> running() {
        return nodes.values().stream().filter(node -> !node.isShutdown()).toList();
    }

    /** Waits until the metadata survives the stop of a node. A new cluster has only one voter for a moment. */
    static void awaitVoters() throws Exception {
        if (nodes.size() >= VOTERS && running().size() == nodes.size()) {
            await("the voters of the metadata", () -> running().stream().allMatch(node -> node.voters() >= VOTERS));
        }
    }

    static void await(String what, Callable<Boolean> condition) throws Exception {
        long deadline = System.nanoTime() + 60_000_000_000L;
        while (!condition.call()) {
            if (System.nanoTime() > deadline) {
                throw new AssertionError("waited a minute for " + what);
            }
            Thread.sleep(50);
        }
    }

    public static void start(scala.collection.Seq<KafkaConfig> configs) throws Exception {
        var brokers = new TreeMap<Integer, Map<String, ?>>();
        var protocols = new LinkedHashMap<String, String>();
        configs.foreach(config -> brokers.put(config.nodeId(), config.originals()));
        configs.head().dataPlaneListeners().foreach(listener -> protocols.put(listener.listener(), listener.securityProtocol().name));
        plan(brokers, protocols);
        start();
    }

    public static void stop() throws Exception {
        for (Node node : nodes.values()) {
            node.kill();
            node.listeners.close();
        }
        nodes.clear();
    }

    public static KafkaBroker broker(int id) {
        return nodes.get(id).broker;
    }

    public static Map<String, Uuid> topicIds() {
        return new Metadata(running().get(0)).topicNamesToIds();
    }

    public static Map<Uuid, String> topicNames() {
        return topicIds().entrySet().stream().collect(toMap(Map.Entry::getValue, Map.Entry::getKey));
    }

    /** Waits until all running nodes describe the topics alike. */
    public static void awaitAgreement() throws Exception {
        await("equal metadata", () -> running().stream().map(node -> node.metadata(null).map(all -> all.data().topics())).distinct().count() <= 1);
    }

    public static void awaitDeletion(String topic) throws Exception {
        await("the deletion of " + topic, () -> running().stream().allMatch(node -> node.topic(topic).isEmpty()));
    }

    /** Waits until all running nodes name the same leader of a partition. It must be `expected`, and not `old`, if those are given. */
    public static int awaitLeader(TopicPartition partition, Option<Integer> old, Option<Integer> expected) throws Exception {
        await("a leader of " + partition, () -> {
            var leaders = running().stream().map(node -> leaderAndIsr(node, partition).leader()).distinct().toList();
            int leader = leaders.get(0);
            return leaders.size() == 1 && leader >= 0 && !old.contains(leader) && (expected.isEmpty() || expected.contains(leader));
        });
        return leaderAndIsr(running().get(0), partition).leader();
    }

    public static int leaderEpoch(int id, TopicPartition partition) {
        return leaderAndIsr(nodes.get(id), partition).leaderEpoch();
    }

    public static int runningFollower(TopicPartition partition) {
        LeaderAndIsr state = leaderAndIsr(running().get(0), partition);
        return state.isr().stream().filter(id -> id != state.leader() && !nodes.get(id).isShutdown()).findFirst().orElseThrow();
    }

    private static LeaderAndIsr leaderAndIsr(Node node, TopicPartition partition) {
        return new Metadata(node).getLeaderAndIsr(partition.topic(), partition.partition()).orElse(new LeaderAndIsr(-1, List.of()));
    }

    /** Has the topic created as a client would: by a search for a coordinator. */
    public static void createOffsetsTopic() throws Exception {
        String topic = "__consumer_offsets";
        var search = new FindCoordinatorRequestData().setCoordinatorKeys(List.of("stand-in"));
        await(topic, () -> {
            running().get(0).ask(new FindCoordinatorRequest.Builder(search).build((short) 4));
            return running().stream().allMatch(node -> new Metadata(node).numPartitions(topic).orElse(0) > 0);
        });
    }
}
