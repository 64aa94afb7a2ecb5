import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/** Runs a producer for each plan on stdin. programs.py has the protocol. Argument: bootstrap servers. */
public class ShortLived {
    private static final int WAIT_MS = 240_000;

    private final String name;
    private final boolean transactional;
    private final String[] partitions;
    private final int count;
    private final String[] endings;
    private final KafkaProducer<String, String> producer;
    private int number = 0;

    ShortLived(String bootstrap, String[] plan) {
        name = plan[0];
        transactional = !plan[1].equals("-");
        partitions = plan[3].split(",");
        count = Integer.parseInt(plan[4]);
        endings = plan[5].split(",");
        Map<String, Object> settings = new HashMap<>();
        settings.put("bootstrap.servers", bootstrap);
        settings.put("client.id", "short-lived");
        settings.put("linger.ms", 0);
        settings.put("batch.size", 128);
        settings.put("max.block.ms", WAIT_MS);
        settings.put("metric.reporters", "");
        if (transactional) {
            settings.put("transactional.id", plan[1]);
            settings.put("transaction.timeout.ms", plan[2]);
        }
        producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
    }

    private void say(String event, String details) {
        System.out.println(event + " " + name + " " + details);
    }

    private void live() {
        try {
            if (transactional) {
                producer.initTransactions();
            }
            for (String ending : endings) {
                if (transactional) {
                    producer.beginTransaction();
                    say("begin", "");
                }
                write();
                end(ending);
            }
        } catch (RuntimeException | InterruptedException error) {
            say("error", (error + " " + error.getCause()).replace('\n', ' '));
        }
        producer.close(Duration.ZERO); // leaves a transaction open
        say("done", "");
    }

    private void write() throws InterruptedException {
        for (int last = number + count; number < last; number++) {
            for (String partition : partitions) {
                String[] place = partition.split("/");
                String value = name + ":" + place[0] + ":" + place[1] + ":" + number;
                say("sent", place[0] + " " + place[1] + " " + value);
                producer.send(new ProducerRecord<>(place[0], Integer.valueOf(place[1]), null, value), (stored, error) -> {
                    if (error == null) {
                        say("delivered", value + " " + stored.offset());
                    } else {
                        say("failed", value + " " + error.getClass().getSimpleName());
                    }
                });
            }
            Thread.sleep(2);
        }
    }

    private void end(String ending) {
        if (ending.equals("commit")) {
            say("commit", System.currentTimeMillis() + "e-3");
            producer.commitTransaction();
            say("committed", "");
            return;
        }
        producer.flush();
        if (ending.equals("abort")) {
            producer.abortTransaction();
            say("aborted", "");
        }
    }

    public static void main(String[] arguments) throws Exception {
        BufferedReader plans = new BufferedReader(new InputStreamReader(System.in));
        for (String line = plans.readLine(); line != null; line = plans.readLine()) {
            Thread thread = new Thread(new ShortLived(arguments[0], line.split(" "))::live);
            thread.setDaemon(true);
            thread.start();
        }
    }
}
