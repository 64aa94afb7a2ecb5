import java.time.Duration;
import java.util.Map;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Commits and aborts in turn without a pause: each abort comes while the markers of the commit before are being written. Arguments: bootstrap
 * servers, topic, rounds.
 *
 * <p>The client can send EndTxn before a record that it has not waited for (docs/reference/client-issues.md). A commit here waits for its record. An
 * abort must not wait, so its record may enter the next transaction. The program then prints "LATE" and the round.
 */
public class QuickTransactions {
    public static void main(String[] arguments) {
        Map<String, Object> settings = Map.of("bootstrap.servers", arguments[0], "transactional.id", "quick");
        int rounds = Integer.parseInt(arguments[2]);
        try (KafkaProducer<String, String> producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            producer.initTransactions();
            for (int round = 0; round < rounds; round++) {
                producer.beginTransaction();
                producer.send(new ProducerRecord<>(arguments[1], "committed " + round));
                producer.flush();
                producer.commitTransaction();
                producer.beginTransaction();
                var aborted = producer.send(new ProducerRecord<>(arguments[1], "aborted " + round));
                producer.abortTransaction();
                if (!aborted.isDone()) {
                    System.out.println("LATE " + round);
                }
            }
            producer.close(Duration.ZERO); // a late record of the last round would never be sent
        } catch (RuntimeException error) {
            error.printStackTrace(); // the launcher of Java 25 fails to print an exception without a stack trace, as Kafka's are
            System.exit(1);
        }
        System.out.println("DONE");
    }
}
