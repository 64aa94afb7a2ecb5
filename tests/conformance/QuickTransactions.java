import java.util.Map;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Commits and aborts in turn without a pause: each abort comes while the markers of the commit before are being written. Arguments: bootstrap
 * servers, topic, rounds.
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
                producer.commitTransaction();
                producer.beginTransaction();
                producer.send(new ProducerRecord<>(arguments[1], "aborted " + round));
                producer.abortTransaction();
            }
        } catch (RuntimeException error) {
            error.printStackTrace(); // the launcher of Java 25 fails to print an exception without a stack trace, as Kafka's are
            System.exit(1);
        }
        System.out.println("DONE");
    }
}
