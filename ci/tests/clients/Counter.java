import java.time.Duration;
import java.util.Map;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/** Counter BROKERS TOPIC: Java's producer with its defaults, as test_defaults.py describes it. */
public class Counter {
    static final Duration PAUSE = Duration.ofMillis(5);

    public static void main(String[] args) throws InterruptedException {
        Map<String, Object> options = Map.of("bootstrap.servers", args[0]);
        try (var producer = new KafkaProducer<>(options, new StringSerializer(), new StringSerializer())) {
            for (long number = 0; ; number++) {
                var value = Long.toString(number);
                IO.println("sending " + value);
                producer.send(new ProducerRecord<>(args[1], value), (_, error) ->
                    IO.println(error == null ? "acknowledged " + value : "failed " + value + " " + error));
                Thread.sleep(PAUSE);
            }
        }
    }
}
