package standin;

import java.io.IOException;
import java.net.Socket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Properties;
import kafka.network.SocketServer;
import kafka.server.BrokerServer;
import kafka.server.KafkaApis;
import kafka.server.KafkaConfig;
import org.apache.kafka.common.internals.Plugin;
import org.apache.kafka.common.internals.Topic;
import org.apache.kafka.common.message.MetadataResponseData.MetadataResponseTopic;
import org.apache.kafka.common.network.ListenerName;
import org.apache.kafka.common.requests.AbstractRequest;
import org.apache.kafka.common.requests.AbstractResponse;
import org.apache.kafka.common.requests.DescribeDelegationTokenRequest;
import org.apache.kafka.common.requests.DescribeDelegationTokenResponse;
import org.apache.kafka.common.requests.DescribeQuorumRequest;
import org.apache.kafka.common.requests.DescribeQuorumResponse;
import org.apache.kafka.common.requests.MetadataRequest;
import org.apache.kafka.common.requests.MetadataResponse;
import org.apache.kafka.common.security.token.delegation.DelegationToken;
import org.apache.kafka.common.security.token.delegation.TokenInformation;
import org.apache.kafka.common.security.token.delegation.internals.DelegationTokenCache;
import org.apache.kafka.coordinator.group.GroupCoordinator;
import org.apache.kafka.metadata.BrokerState;
import org.apache.kafka.metadata.KRaftMetadataCache;
import org.apache.kafka.server.authorizer.Authorizer;

/** One process of Chronik. Its public methods are those of Kafka's broker and its parts that need no internals. */
public class Node {
    private static final String JAAS_FILE = "java.security.auth.login.config";

    final Properties settings;
    final Listeners listeners;
    final BrokerServer broker = StandIn.of(BrokerServer.class, this);
    private final Path file;
    private final Path log;
    private volatile Process process;

    Node(int id, Properties settings, Listeners listeners, Path folder) {
        this.settings = settings;
        this.listeners = listeners;
        file = folder.resolve(id + ".properties");
        log = folder.resolve(id + ".log");
    }

    void launch() throws IOException {
        try (var writer = Files.newBufferedWriter(file)) {
            settings.store(writer, null);
        }
        String module = "tests.conformance.kafka_tests.node";
        var command = new ProcessBuilder(System.getProperty("python"), "-S", "-m", module, System.getProperty("forks"), file.toString());
        String jaasFile = System.getProperty(JAAS_FILE);
        if (jaasFile != null && Files.exists(Path.of(jaasFile))) {
            command.environment().put("KAFKA_OPTS", "-D" + JAAS_FILE + "=" + jaasFile);
        }
        process = command.redirectErrorStream(true).redirectOutput(ProcessBuilder.Redirect.appendTo(log.toFile())).start();
    }

    void awaitBrokers(int count) throws Exception {
        Cluster.await("the start of a node", () -> {
            if (!process.isAlive()) {
                throw new IllegalStateException("the node has ended: " + Files.readString(log));
            }
            return metadata(List.of()).filter(answer -> answer.brokers().size() >= count).isPresent();
        });
    }

    void kill() throws InterruptedException {
        if (!isShutdown()) {
            process.destroyForcibly().waitFor();
        }
    }

    /** Sends one request. The result is empty if the node does not answer. */
    Optional<AbstractResponse> ask(AbstractRequest request) {
        try (var socket = new Socket("127.0.0.1", listeners.ownPort)) {
            socket.setSoTimeout(20_000);
            if (listeners.ownUser != null) {
                Wire.logIn(socket, listeners.ownUser);
            }
            return Optional.of(Wire.exchange(socket, request));
        } catch (IOException unreachable) {
            return Optional.empty();
        }
    }

    /** Asks for the metadata of some topics, or of all with null. */
    Optional<MetadataResponse> metadata(List<String> topics) {
        var request = topics == null ? MetadataRequest.Builder.allTopics() : new MetadataRequest.Builder(topics, false);
        return ask(request.build((short) 12)).map(MetadataResponse.class::cast);
    }

    Optional<MetadataResponseTopic> topic(String name) {
        return metadata(List.of(name)).map(answer -> answer.data().topics().find(name)).filter(topic -> topic.errorCode() == 0);
    }

    public void startup() throws Exception {
        if (isShutdown()) {
            launch();
            if (2 * Cluster.running().size() > Cluster.nodes.size()) {
                awaitBrokers(1);
            }
        }
    }

    /** Returns the number of the metadata's voters, or 0 if the node cannot tell. */
    int voters() {
        var question = DescribeQuorumRequest.singletonRequest(Topic.CLUSTER_METADATA_TOPIC_PARTITION);
        var answer = ask(new DescribeQuorumRequest.Builder(question).build()).map(DescribeQuorumResponse.class::cast);
        var partitions = answer.stream().flatMap(one -> one.data().topics().stream()).flatMap(topic -> topic.partitions().stream());
        return partitions.mapToInt(partition -> partition.currentVoters().size()).sum();
    }

    public void shutdown() throws Exception {
        if (!isShutdown()) {
            Cluster.awaitVoters();
            process.destroy();
            process.waitFor();
        }
    }

    public void shutdown(Duration timeout) throws Exception {
        shutdown();
    }

    public void awaitShutdown() {}

    public boolean isShutdown() {
        return process == null || !process.isAlive();
    }

    public BrokerState brokerState() {
        return isShutdown() ? BrokerState.NOT_RUNNING : BrokerState.RUNNING;
    }

    public KafkaConfig config() {
        return new KafkaConfig(settings, false);
    }

    public int brokerId() {
        return config().nodeId();
    }

    public String clusterId() {
        return metadata(List.of()).orElseThrow().clusterId();
    }

    public int boundPort(ListenerName listener) {
        return listeners.ports.get(listener.value());
    }

    public SocketServer socketServer() {
        return StandIn.of(SocketServer.class, this);
    }

    public KafkaApis dataPlaneRequestProcessor() {
        return StandIn.of(KafkaApis.class, this);
    }

    public GroupCoordinator groupCoordinator() {
        return StandIn.of(GroupCoordinator.class, this);
    }

    public KRaftMetadataCache metadataCache() {
        return StandIn.of(KRaftMetadataCache.class, new Metadata(this));
    }

    public scala.Option<?> authorizerPlugin() {
        var authorizer = StandIn.of(Authorizer.class, new Acls(this));
        return scala.Option.apply(Plugin.wrapInstance(authorizer, null, "authorizer.class.name"));
    }

    public DelegationTokenCache tokenCache() {
        return StandIn.of(DelegationTokenCache.class, this);
    }

    public List<TokenInformation> tokens() {
        var response = (DescribeDelegationTokenResponse) ask(new DescribeDelegationTokenRequest.Builder(null).build()).orElseThrow();
        return response.tokens().stream().map(DelegationToken::tokenInfo).toList();
    }

    public boolean isConsumerGroupProtocolEnabled() {
        return true;
    }

    public Map<String, String> groupMetadataTopicConfigs() {
        return Map.of("cleanup.policy", "compact");
    }
}
