package standin;

import java.util.List;
import org.apache.kafka.clients.admin.ScramMechanism;
import org.apache.kafka.common.message.AlterUserScramCredentialsRequestData;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.requests.AlterUserScramCredentialsRequest;
import org.apache.kafka.common.security.scram.internals.ScramFormatter;
import org.apache.kafka.metadata.storage.Formatter;
import org.junit.jupiter.api.Assertions;

/** Creates the SCRAM users with which a test would format Kafka's storage. */
public class Users extends Formatter {
    private static final int ITERATIONS = 4096;

    /** Each argument has the form `MECHANISM=[name=…,password=…]`. */
    @Override
    public Formatter setScramArguments(List<String> arguments) {
        for (String argument : arguments) {
            String[] parts = argument.split("=\\[name=|,password=|]");
            Assertions.assertDoesNotThrow(() -> create(parts[0], parts[1], parts[2]));
        }
        return this;
    }

    private static void create(String mechanism, String user, String password) throws Exception {
        var hasher = new ScramFormatter(org.apache.kafka.common.security.scram.internals.ScramMechanism.forMechanismName(mechanism));
        byte[] salt = hasher.secureRandomBytes();
        var upsertion = new AlterUserScramCredentialsRequestData.ScramCredentialUpsertion()
            .setName(user)
            .setMechanism(ScramMechanism.fromMechanismName(mechanism).type())
            .setIterations(ITERATIONS)
            .setSalt(salt)
            .setSaltedPassword(hasher.saltedPassword(password, salt, ITERATIONS));
        var request = new AlterUserScramCredentialsRequest.Builder(new AlterUserScramCredentialsRequestData().setUpsertions(List.of(upsertion)));
        Cluster.running().get(0).ask(request.build()).orElseThrow().errorCounts().keySet().forEach(Errors::maybeThrow);
    }
}
