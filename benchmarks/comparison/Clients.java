import com.fasterxml.jackson.core.type.TypeReference;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Java's producer with its default settings, except for the size of batches. One JVM serves all systems and rounds, so it stays warm.
 * Reads a job from each line of standard input, and prints the events of benchmarks/client/job.py, then "closed".
 */
public class Clients {
    static final ObjectMapper JSON = new ObjectMapper();
    static double cpuAtBegin;

    public static void main(String[] arguments) throws Exception {
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            JsonNode job = JSON.readTree(line);
            if (job.isNull()) {
                continue; // the response to an event
            }
            try {
                produce(job, JSON.convertValue(job.get("access"), new TypeReference<Map<String, Object>>() {}));
            } catch (Exception error) {
                System.err.println(error); // the benchmark reports the last line
                System.exit(1);
            }
            print(Map.of("event", "closed"));
        }
    }

    /** At full speed, or at a rate. A latency begins when its record is due, so a blocked send() counts. */
    static void produce(JsonNode job, Map<String, Object> settings) throws Exception {
        int records = job.get("records").asInt();
        int rate = job.path("rate").asInt();
        byte[] value = new byte[job.get("size").asInt()];
        new Random(1).nextBytes(value);
        String topic = job.get("topic").asText();
        double[] taken = new double[rate > 0 ? records : 0];
        var failed = new AtomicInteger();
        settings.put("batch.size", job.get("batch_bytes").asInt());
        try (var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer())) {
            for (var partition : producer.partitionsFor(topic)) {
                producer.send(new ProducerRecord<>(topic, partition.partition(), null, value)).get();
            }
            long start = begin();
            for (int number = 0; number < records; number++) {
                int place = number;
                long due = rate > 0 ? start + number * 1_000_000_000L / rate : start;
                while (System.nanoTime() < due) {
                    LockSupport.parkNanos(due - System.nanoTime());
                }
                producer.send(new ProducerRecord<>(topic, value), (metadata, error) -> {
                    if (error != null) {
                        failed.incrementAndGet();
                    } else if (rate > 0) {
                        taken[place] = since(due);
                    }
                });
            }
            double sending = since(start);
            producer.flush();
            long bytes = (long) records * value.length;
            end(Map.of("seconds", since(start), "sending_s", sending, "records", records, "bytes", bytes, "failed", failed.get()));
            print(Map.of("event", "latencies", "taken", taken));
        }
    }

    static long begin() throws Exception {
        cpuAtBegin = cpuSeconds();
        print(Map.of("event", "begin"));
        return System.nanoTime();
    }

    static void end(Map<String, Object> values) throws Exception {
        print(Map.of("event", "end", "phase", "", "client_cpu_s", cpuSeconds() - cpuAtBegin, "values", values));
    }

    static double since(long start) {
        return (System.nanoTime() - start) / 1e9;
    }

    static double cpuSeconds() {
        return ProcessHandle.current().info().totalCpuDuration().orElseThrow().toNanos() / 1e9;
    }

    static void print(Map<String, Object> event) throws Exception {
        System.out.println(JSON.writeValueAsString(event));
    }
}
