import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Scanner;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Worker BROKERS TOPIC: works until its input ends, and prints what it accepts. A value says how its job goes. */
public class Worker {
    public static void main(String[] args) {
        var input = new Thread(() -> new Scanner(System.in).hasNext());
        input.setDaemon(true);
        input.start();
        Map<String, Object> options = Map.of("bootstrap.servers", args[0], "group.id", args[1],
            "share.acknowledgement.mode", "explicit", "share.acquire.mode", "record_limit", "max.poll.records", 50);
        try (var consumer = new KafkaShareConsumer<>(options, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(args[1]));
            var renewed = new java.util.HashSet<String>();
            while (input.isAlive()) {
                for (var job : consumer.poll(Duration.ofMillis(200))) {
                    var outcome = switch (job.value().split("-")[0]) {
                        case "bad" -> AcknowledgeType.REJECT;
                        case "poison" -> AcknowledgeType.RELEASE;
                        case "flaky" -> job.deliveryCount().get() == 1 ? AcknowledgeType.RELEASE : AcknowledgeType.ACCEPT;
                        case "slow" -> renewed.add(job.value()) ? AcknowledgeType.RENEW : AcknowledgeType.ACCEPT;
                        default -> AcknowledgeType.ACCEPT;
                    };
                    if (outcome == AcknowledgeType.ACCEPT) {
                        System.out.println(job.value());
                    }
                    consumer.acknowledge(job, outcome);
                }
            }
        }
    }
}
