import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.apache.kafka.common.serialization.LongSerializer;

/**
 * Java's producer with its defaults as a load of keyed records, which reports as `steady-records` of ci/tests/clients/go/load does.
 *
 * <p>KeyedJava.java HOST:PORT TOPIC RATE
 */
public class KeyedJava {
    static final byte[] VALUE = new byte[1000];
    static final LinkedBlockingQueue<Double> SECONDS = new LinkedBlockingQueue<>();

    public static void main(String[] arguments) throws IOException {
        Map<String, Object> settings = Map.of("bootstrap.servers", arguments[0]);
        var producer = new KafkaProducer<>(settings, new LongSerializer(), new ByteArraySerializer());
        producer.partitionsFor(arguments[1]);
        new Thread(() -> produce(producer, arguments[1], Long.parseLong(arguments[2]))).start();
        System.out.println("{}");

        var input = new BufferedReader(new InputStreamReader(System.in));
        while (input.readLine() != null) {
            report();
        }
        System.exit(0);
    }

    static void produce(KafkaProducer<Long, byte[]> producer, String topic, long rate) {
        long began = System.nanoTime();
        for (long key = 0; ; key++) {
            // A record counts from when it is due, so a producer that is held up hides no wait.
            long due = began + key * 1_000_000_000 / rate;
            while (System.nanoTime() < due) {
                LockSupport.parkNanos(due - System.nanoTime());
            }

            producer.send(new ProducerRecord<>(topic, key, VALUE), (metadata, error) -> {
                if (error != null) {
                    error.printStackTrace();
                    Runtime.getRuntime().halt(1);
                }
                SECONDS.add((System.nanoTime() - due) / 1e9);
            });
        }
    }

    static void report() {
        List<Double> window = new ArrayList<>();
        SECONDS.drainTo(window);
        Collections.sort(window);

        int count = window.size();
        String shares = count == 0 ? "" : ", \"p50\": " + window.get(count / 2) + ", \"p99\": " + window.get(count * 99 / 100);
        System.out.println("{\"count\": " + count + shares + "}");
    }
}
