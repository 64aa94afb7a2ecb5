import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.HashMap;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * A producer that takes one command a line, and answers each with a line "OK" or "FAILED" and the error. Arguments: bootstrap servers, and
 * optionally a transactional id.
 */
public class SurvivingProducer {
    public static void main(String[] arguments) throws Exception {
        Map<String, Object> settings = new HashMap<>(Map.of("bootstrap.servers", arguments[0]));
        if (arguments.length > 1) {
            settings.putAll(Map.of("transactional.id", arguments[1], "transaction.timeout.ms", 900_000));
        }
        var producer = new KafkaProducer<String, String>(settings, new StringSerializer(), new StringSerializer());
        var commands = new BufferedReader(new InputStreamReader(System.in));
        for (String line = commands.readLine(); line != null; line = commands.readLine()) {
            try {
                run(producer, arguments[0], line.split(" "));
                System.out.println("OK");
            } catch (Exception error) {
                System.out.println("FAILED " + error);
            }
        }
    }

    static void run(KafkaProducer<String, String> producer, String servers, String[] words) throws Exception {
        switch (words[0]) {
            case "init" -> producer.initTransactions();
            case "begin" -> producer.beginTransaction();
            case "send" -> producer.send(new ProducerRecord<>(words[1], words[2])).get();
            case "offset" -> {
                Map<String, Object> settings = Map.of("bootstrap.servers", servers, "group.id", words[1]);
                var offsets = Map.of(new TopicPartition(words[2], 0), new OffsetAndMetadata(Long.parseLong(words[3])));
                try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
                    producer.sendOffsetsToTransaction(offsets, consumer.groupMetadata());
                }
            }
            case "commit" -> producer.commitTransaction();
            case "abort" -> producer.abortTransaction();
            default -> throw new IllegalArgumentException(words[0]);
        }
    }
}
