package standin;

import javassist.ClassPool;
import javassist.CtClass;
import javassist.CtMethod;

/** Writes changed copies of Kafka's test helpers to a folder: those that start the embedded cluster, or wait for it. No test is changed. */
public class Patches {
    public static void main(String[] arguments) throws Exception {
        ClassPool pool = ClassPool.getDefault();

        CtClass context = pool.get("org.apache.kafka.common.test.junit.RaftClusterInvocationContext");
        replace(context, "getAdditionalExtensions", "return java.util.Collections.singletonList(new standin.Instance(clusterConfig, isCombined));");

        CtClass quorum = pool.get("kafka.server.QuorumTestHarness");
        replace(quorum, "setUpClass", "");
        replace(quorum, "tearDownClass", "");
        replace(quorum, "setUp", "$0.testInfo = $1;");
        replace(quorum, "tearDown", "standin.Cluster.stop();");
        replace(quorum, "createBroker", "return standin.Cluster.broker($1.nodeId());");
        replace(quorum, "controllerServers", "return scala.collection.immutable.Nil$.MODULE$;");
        replace(quorum, "controllerServer", "throw standin.StandIn.needsInternals(\"ControllerServer\");");

        CtClass harness = pool.get("kafka.integration.KafkaServerTestHarness");
        harness.getDeclaredMethod("createBrokers").insertBefore("standin.Cluster.start(configs()); addFormatterSettings(new standin.Users());");
        replace(harness, "tearDown", "standin.Cluster.stop();");
        replace(harness, "ensureConsistentKRaftMetadata", "standin.Cluster.awaitAgreement();");
        String scalaMap = "return scala.collection.immutable.Map$.MODULE$.from(scala.jdk.javaapi.CollectionConverters.asScala(%s));";
        replace(harness, "getTopicIds", scalaMap.formatted("standin.Cluster.topicIds()"));
        replace(harness, "getTopicNames", scalaMap.formatted("standin.Cluster.topicNames()"));

        CtClass utilities = pool.get("kafka.utils.TestUtils$");
        replace(utilities, "ensureConsistentKRaftMetadata", "standin.Cluster.awaitAgreement();");
        replace(utilities, "IncorrectBrokerPort", "return standin.Cluster.freePort();");
        replace(utilities, "waitUntilLeaderIsKnown", "return standin.Cluster.awaitLeader($2, scala.Option.empty(), scala.Option.empty());");
        replace(utilities, "awaitLeaderChange", "return standin.Cluster.awaitLeader($2, $3, $4);");
        replace(utilities, "findLeaderEpoch", "return standin.Cluster.leaderEpoch($1, $2);");
        replace(utilities, "findFollowerId", "return standin.Cluster.runningFollower($1);");
        replace(utilities, "createOffsetsTopicWithAdmin", "standin.Cluster.createOffsetsTopic(); return null;");

        CtClass requests = pool.get("kafka.server.GroupCoordinatorBaseRequestTest");
        replace(requests, "getTopicIds", "return standin.Cluster.topicIds();");
        replace(requests, "isUnstableApiEnabled", "return false;");

        // Tests with SASL load this class, whose libraries only Kerberos needs.
        CtClass kerberos = pool.makeClass("org.apache.kafka.security.minikdc.MiniKdc");
        kerberos.addMethod(CtMethod.make("public static java.util.Properties createConfig() { return null; }", kerberos));

        for (CtClass changed : new CtClass[] {context, quorum, harness, utilities, requests, kerberos}) {
            changed.writeFile(arguments[0]);
        }
    }

    private static void replace(CtClass type, String name, String body) throws Exception {
        type.getDeclaredMethod(name); // throws if there is none
        for (CtMethod method : type.getDeclaredMethods(name)) {
            method.setBody("{" + body + "}");
        }
    }
}
