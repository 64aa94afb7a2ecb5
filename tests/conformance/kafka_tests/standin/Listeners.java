package standin;

import java.io.IOException;
import java.net.InetAddress;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import org.apache.kafka.common.network.ListenerName;
import org.apache.kafka.common.security.auth.KafkaPrincipalBuilder;
import org.apache.kafka.common.security.auth.PlaintextAuthenticationContext;
import org.apache.kafka.common.utils.Utils;

/** The listeners of a node. A secured node has one more, on which the stand-in and the other nodes log in as a super user. */
class Listeners {
    private static final String OWN = "STANDIN";
    private static final String USER = "stand-in";
    private static final String BUILDER = "principal.builder.class";

    /** The port that clients use, for the name of each listener. */
    final Map<String, Integer> ports = new HashMap<>();
    final int raftPort = Cluster.freePort();
    final int ownPort;
    final String ownUser;
    private final List<Relay> relays = new ArrayList<>();
    private final Properties settings;

    /** Writes the listeners to the node's settings. `protocols` has the security protocol for each name. */
    Listeners(Map<String, String> protocols, Properties settings) throws Exception {
        this.settings = settings;
        settings.put("controller.listener.names", "CONTROLLER");
        settings.put("listeners", "CONTROLLER://127.0.0.1:" + raftPort);
        settings.put("listener.security.protocol.map", "CONTROLLER:PLAINTEXT");
        settings.remove("advertised.listeners");
        for (var listener : protocols.entrySet()) {
            addOfTest(listener.getKey(), listener.getValue());
        }
        settings.keySet().removeIf(name -> name.toString().endsWith(BUILDER));
        boolean isPlain = protocols.values().stream().allMatch("PLAINTEXT"::equals);
        boolean isSecured = !isPlain || !relays.isEmpty() || !settings.getProperty("authorizer.class.name", "").isEmpty();
        String own = isSecured ? OWN : protocols.keySet().iterator().next();
        if (isSecured) {
            int port = Cluster.freePort();
            addWithLogin(OWN, port, port, USER);
            append("super.users", ";", "User:" + USER);
            settings.put("sasl.mechanism.inter.broker.protocol", "PLAIN");
        }
        settings.put("inter.broker.listener.name", own);
        ownPort = ports.get(own);
        ownUser = isSecured ? USER : null;
    }

    void close() throws IOException {
        for (Relay relay : relays) {
            relay.server().close();
        }
    }

    private void addOfTest(String name, String protocol) throws Exception {
        int port = Cluster.freePort();
        String builder = settings.getProperty(new ListenerName(name).configPrefix() + BUILDER, settings.getProperty(BUILDER));
        if (builder == null) {
            add(name, protocol, port, port);
            return;
        }
        if (!protocol.equals("PLAINTEXT")) {
            throw StandIn.needsInternals("a principal builder for " + protocol);
        }
        var context = new PlaintextAuthenticationContext(InetAddress.getLoopbackAddress(), name);
        String user = Utils.newInstance(builder, KafkaPrincipalBuilder.class).build(context).getName();
        int relayPort = Cluster.freePort();
        relays.add(Relay.open(relayPort, port, user));
        addWithLogin(name, port, relayPort, user);
    }

    private void addWithLogin(String name, int port, int advertisedPort, String user) {
        add(name, "SASL_PLAINTEXT", port, advertisedPort);
        String prefix = new ListenerName(name).configPrefix();
        String entry = "org.apache.kafka.common.security.plain.PlainLoginModule required username=\"%1$s\" password=\"%2$s\" user_%1$s=\"%2$s\";";
        settings.put(prefix + "sasl.enabled.mechanisms", "PLAIN");
        settings.put(prefix + "plain.sasl.jaas.config", entry.formatted(user, Wire.PASSWORD));
        settings.put(prefix + "connections.max.reauth.ms", "0");
    }

    private void add(String name, String protocol, int port, int advertisedPort) {
        ports.put(name, advertisedPort);
        append("listeners", ",", name + "://127.0.0.1:" + port);
        append("advertised.listeners", ",", name + "://localhost:" + advertisedPort);
        append("listener.security.protocol.map", ",", name + ":" + protocol);
    }

    private void append(String setting, String separator, String value) {
        settings.merge(setting, value, (old, added) -> old + separator + added);
    }
}
