package standin;

import static java.util.stream.Collectors.joining;
import static org.junit.jupiter.api.extension.ConditionEvaluationResult.disabled;
import static org.junit.jupiter.api.extension.ConditionEvaluationResult.enabled;

import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.TreeMap;
import kafka.server.ControllerServer;
import kafka.server.KafkaBroker;
import org.apache.kafka.clients.consumer.GroupProtocol;
import org.apache.kafka.common.network.ListenerName;
import org.apache.kafka.common.security.auth.SecurityProtocol;
import org.apache.kafka.common.test.ClusterInstance;
import org.apache.kafka.common.test.api.ClusterConfig;
import org.apache.kafka.common.test.api.Type;
import org.apache.kafka.server.common.MetadataVersion;
import org.apache.kafka.server.fault.FaultHandlerException;
import org.junit.jupiter.api.Assertions;
import org.junit.jupiter.api.extension.AfterEachCallback;
import org.junit.jupiter.api.extension.BeforeEachCallback;
import org.junit.jupiter.api.extension.ConditionEvaluationResult;
import org.junit.jupiter.api.extension.ExecutionCondition;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.junit.jupiter.api.extension.ParameterContext;
import org.junit.jupiter.api.extension.ParameterResolver;

/** The cluster that a test with @ClusterTest receives, and the JUnit extension that starts and stops it. */
public class Instance implements ClusterInstance, ExecutionCondition, BeforeEachCallback, AfterEachCallback, ParameterResolver {
    /** The clusters that the current test has had. Most tests ask for each twice: with and without separate controllers. */
    static final Set<List<Object>> tried = new HashSet<>();
    /** The users and rules that tests expect of a cluster with SASL. */
    private static final Map<String, String> LOGINS = Map.of(
        "sasl.enabled.mechanisms", "PLAIN",
        "listener.name.external.plain.sasl.jaas.config", "org.apache.kafka.common.security.plain.PlainLoginModule required"
            + " user_plain-admin=\"plain-admin-secret\" user_plain-user1=\"plain-user1-secret\";",
        "authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users", "User:plain-admin");

    private final ClusterConfig config;
    private final boolean isCombined;
    private boolean started;
    private boolean stopped;

    public Instance(ClusterConfig config, boolean isCombined) {
        this.config = config;
        this.isCombined = isCombined;
    }

    public ConditionEvaluationResult evaluateExecutionCondition(ExtensionContext context) {
        boolean hasOldFeature = config.features().entrySet().stream().anyMatch(one -> one.getValue() < one.getKey().latestProduction());
        if (hasOldFeature || config.metadataVersion().isLessThan(MetadataVersion.LATEST_PRODUCTION)) {
            return disabled("needs an older feature level of Kafka");
        }
        if (config.brokerSecurityProtocol().name.contains("SSL")) {
            return disabled("the stand-in makes no certificates");
        }
        boolean isNew = tried.add(List.of(config.numBrokers(), config.brokerSecurityProtocol(), config.serverProperties(), config.perServerOverrideProperties()));
        return isNew ? enabled("") : disabled("repeats a cluster");
    }

    public void beforeEach(ExtensionContext context) throws Exception {
        var brokers = new TreeMap<Integer, Map<String, ?>>();
        for (int id = 0; id < config.numBrokers(); id++) {
            var settings = new HashMap<>(config.brokerSecurityProtocol() == SecurityProtocol.SASL_PLAINTEXT ? LOGINS : Map.of());
            settings.putAll(config.serverProperties());
            settings.putAll(config.perServerOverrideProperties().getOrDefault(id, Map.of()));
            brokers.put(id, settings);
        }
        Cluster.plan(brokers, Map.of(clientListener().value(), config.brokerSecurityProtocol().name));
        if (config.isAutoStart()) {
            start();
        }
    }

    public void afterEach(ExtensionContext context) {
        stop();
    }

    public boolean supportsParameter(ParameterContext parameter, ExtensionContext context) {
        return parameter.getParameter().getType() == ClusterInstance.class;
    }

    public Object resolveParameter(ParameterContext parameter, ExtensionContext context) {
        return this;
    }

    public void start() {
        if (!started) {
            started = true;
            Assertions.assertDoesNotThrow(() -> Cluster.start());
        }
    }

    public void stop() {
        stopped = true;
        Assertions.assertDoesNotThrow(Cluster::stop);
    }

    public Map<Integer, KafkaBroker> brokers() {
        var brokers = new TreeMap<Integer, KafkaBroker>();
        Cluster.nodes.forEach((id, node) -> brokers.put(id, node.broker));
        return brokers;
    }

    public String bootstrapServers() {
        return Cluster.nodes.values().stream().map(node -> "localhost:" + node.boundPort(clientListener())).collect(joining(","));
    }

    public void restartBroker(int id, Map<String, Object> changes) {
        shutdownBroker(id);
        changes.forEach((name, value) -> Cluster.nodes.get(id).settings.put(name, value.toString()));
        startBroker(id);
    }

    public void waitForReadyBrokers() {
        Cluster.running().forEach(node -> Assertions.assertDoesNotThrow(() -> node.awaitBrokers(1)));
    }

    public void waitTopicDeletion(String topic) {
        Assertions.assertDoesNotThrow(() -> Cluster.awaitDeletion(topic));
    }

    public boolean started() { return started; }
    public boolean stopped() { return stopped; }
    public ClusterConfig config() { return config; }
    public Type type() { return isCombined ? Type.CO_KRAFT : Type.KRAFT; }
    public String clusterId() { return Cluster.running().get(0).clusterId(); }
    public void shutdownBroker(int id) { Cluster.broker(id).shutdown(); }
    public void startBroker(int id) { Cluster.broker(id).startup(); }
    public Set<Integer> controllerIds() { return Cluster.nodes.keySet(); }
    public Map<Integer, ControllerServer> controllers() { return Map.of(); }
    public ListenerName clientListener() { return config.brokerListenerName(); }
    public ListenerName controllerListenerName() { return config.controllerListenerName(); }
    public Set<GroupProtocol> supportedGroupProtocols() { return Set.of(GroupProtocol.CLASSIC, GroupProtocol.CONSUMER); }
    public Map<String, Object> setClientSslConfig(Map<String, Object> settings) { return settings; }
    public Optional<FaultHandlerException> firstFatalException() { return Optional.empty(); }
    public Optional<FaultHandlerException> firstNonFatalException() { return Optional.empty(); }
    public String bootstrapControllers() { throw StandIn.needsInternals("bootstrapControllers"); }
    public void restartBrokersWithSwappedClientListenerPorts(int one, int other) { throw StandIn.needsInternals("swapped ports"); }
}
